//! The part of a fixture that `quorate export` wrote: one file for each bucket, in the folder `export`.

use std::fs;
use std::path::Path;
use std::process::Command;

use reqwest::Method;

use crate::support::server::Server;
use crate::{api_request, run, run_cli, send_for_json};

const FOLDER: &str = "export";

/// Has a release export every store bucket.
pub(crate) async fn write(server: &Server, root: &Path) {
    fs::create_dir(root.join(FOLDER)).unwrap();
    let listing = send_for_json(api_request(server, Method::GET, "buckets?all=true")).await;

    for bucket in listing["buckets"].as_array().unwrap().iter().filter(|bucket| bucket["role"] != "cache") {
        let name = bucket["bucket"].as_str().unwrap();
        let endpoint = format!("http://{}", server.client_address());
        let rows =
            run(Command::new(&server.binary).args(["export", name, "--timeout", "10s", "--endpoint", &endpoint]));
        fs::write(root.join(FOLDER).join(format!("{name}.jsonl")), rows).unwrap();
    }
}

/// Imports every file into the bucket of its name.
pub(crate) fn import(server: &Server, root: &Path) {
    for file in fs::read_dir(root.join(FOLDER)).unwrap() {
        let path = file.unwrap().path();
        run_cli(server, &format!("import {} {} --timeout 10s", path.file_stem().unwrap().display(), path.display()));
    }
}
