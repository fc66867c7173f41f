//! The demo's steps. Each prints an explanation and the equivalent command, then checks the result.

use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use reqwest::Method;
use reqwest::header::HeaderMap;
use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::cluster::DemoCluster;
use crate::cli::commands::status::render;
use crate::cli::support::build_profile::IS_UNOPTIMISED;
use crate::cli::support::output::{Failure, OutputStyle, explain_table, print};
use crate::client::{Client, ClientConfig};
use crate::kv::admin::Status;
use crate::kv::wire::{ENVELOPE_TYPE, Envelope};
use crate::kv::{Kv, ReadOptions, WriteOptions};
use crate::platform::env::Env;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// Cities with at least 15,000 inhabitants; see `data/README.md`.
const CITIES: &str = include_str!("../../../../data/cities.tsv");
/// Number of concurrent requests while loading and verifying the data set.
const CONCURRENCY: usize = 64;
/// Maximum wait for an expected cluster state before the demo fails.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Bucket and key used in the single-key examples (Tokyo).
const TOWN: &str = "cities/JP/1850147";

/// Returns the keys and values that the demo loads. An unoptimised build takes every tenth town, and [`TOWN`].
fn towns() -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = CITIES.lines().skip(1).filter_map(|line| line.split_once('\t'));
    let is_loaded = |index: usize, key: &str| !IS_UNOPTIMISED || index.is_multiple_of(10) || TOWN.ends_with(key);
    all.enumerate().filter_map(move |(index, (key, value))| is_loaded(index, key).then_some((key, value)))
}

/// An HTTP request that can be sent or printed as a curl command.
struct DemoRequest {
    node: usize,
    method: Method,
    path: String,
    context: Option<String>,
    body: Option<String>,
    envelope: bool,
}

impl DemoRequest {
    fn get(node: usize, path: impl Into<String>) -> Self {
        Self { node, method: Method::GET, path: path.into(), context: None, body: None, envelope: false }
    }

    fn put(node: usize, path: impl Into<String>, body: impl Into<String>) -> Self {
        Self { method: Method::PUT, body: Some(body.into()), ..Self::get(node, path) }
    }

    fn context(mut self, context: &str) -> Self {
        self.context = Some(context.to_owned());
        self
    }

    /// Requests the JSON envelope, which includes all siblings.
    fn envelope(mut self) -> Self {
        self.envelope = true;
        self
    }
}

/// A buffered HTTP response.
struct DemoResponse {
    status: u16,
    headers: HeaderMap,
    body: String,
}

impl DemoResponse {
    fn header(&self, name: &str) -> String {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
    }

    fn json(&self) -> Json {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// Runner of the demo's steps.
pub(super) struct Walkthrough<'a> {
    cluster: &'a mut DemoCluster,
    http: reqwest::Client,
    env: Env,
    paint: OutputStyle,
    chapter: u32,
}

impl<'a> Walkthrough<'a> {
    pub(super) fn new(cluster: &'a mut DemoCluster, env: Env) -> Result<Self, Failure> {
        // Loading the system's CAs is slow, and fails on a machine that has none.
        let http = reqwest::Client::builder().tls_certs_only([]).no_proxy().timeout(Duration::from_secs(10)).build();
        let http = http.map_err(|error| Failure::general(format!("cannot create an HTTP client: {error}"), ""))?;
        Ok(Self { cluster, http, env, paint: OutputStyle::stdout(), chapter: 0 })
    }

    /// Runs all steps, stopping at the first failed check.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        self.start_cluster().await?;
        self.load().await?;
        self.write_and_read().await?;
        self.take_redis_lock().await?;
        self.lose_a_node().await?;
        self.serve_with_node_down().await?;
        self.check_redis_lock().await?;
        self.conflict().await?;
        self.restart_node().await?;
        self.compare_merkle_trees().await
    }

    // -- The steps ---------------------------------------------------------------------------------------------------

    async fn start_cluster(&mut self) -> Result<(), Failure> {
        self.print_heading("Start three nodes, each with its own process and data directory")?;
        for node in 0..self.cluster.len() {
            self.cluster.start(node)?;
        }
        for node in 0..self.cluster.len() {
            self.cluster.wait_ready(node, &self.http).await?;
        }
        for node in 0..self.cluster.len() {
            let process = self.cluster.process_id(node).unwrap_or_default();
            let line = format!("{:6} {}  process {process}", self.cluster.name(node), self.cluster.client_url(node));
            self.print_text(&line)?;
        }
        let all_up = |status: &Status| status.members.iter().all(|member| member.state == "up");
        let status = self.wait_for_status("all three know each other", all_up).await?;
        let up = status.members.iter().filter(|member| member.state == "up").count();
        self.check(up == 3, &format!("{up} of 3 members are up, in layout {}", status.layout))
    }

    async fn load(&mut self) -> Result<(), Failure> {
        let total = towns().count();
        self.print_heading(&format!(
            "{total} towns of the world, each on three nodes, acknowledged by two (W = 2), flushed to disk"
        ))?;
        let clients = self.clients()?;
        let began = self.env.clock.now();
        let count = self.each_town("writing", &clients, |client, id, value| async move {
            let written = client
                .put(
                    id,
                    value.to_owned().into(),
                    WriteOptions { timeout: Duration::from_secs(5), ..WriteOptions::default() },
                )
                .await;
            written.map(|_| ()).map_err(Failure::from_write_error)
        });
        let count = count.await?;
        let seconds = self.env.clock.now().since(began).as_secs_f64();
        let rate = count as f64 / seconds;
        let build = if IS_UNOPTIMISED { " in this unoptimised build" } else { "" };
        self.check(count == total, &format!("{count} acknowledged in {seconds:.1} s: {rate:.0} a second{build}"))
    }

    async fn write_and_read(&mut self) -> Result<(), Failure> {
        self.print_heading("A town, read at R = 1, 2 and 3, from any node")?;
        for r in 1..=3_usize {
            let answer = self.send(DemoRequest::get(r - 1, format!("{TOWN}?r={r}"))).await?;
            let name = self.cluster.name(r - 1);
            let replicas = answer.header("quorate-replicas");
            let needed = format!("/{r}/3");
            let passed = answer.status == 200 && answer.body.starts_with("Tokyo\t") && replicas.contains(&needed);
            let town = answer.body.replace('\t', " ");
            self.check(passed, &format!("{} from {name}: {town:?}, answered/needed/N {replicas}", answer.status))?;
        }
        self.print_text(
            "A write sets its quorum (W) and sends the context of a read, to overwrite only the version it read:",
        )?;
        let seen = self.send(DemoRequest::get(0, TOWN)).await?.header("quorate-context");
        let put = DemoRequest::put(1, format!("{TOWN}?w=2"), "Tokyo, 9733276 people").context(&seen);
        let answer = self.send(put).await?;
        let replicas = answer.header("quorate-replicas");
        let passed = answer.status == 204 && !answer.header("quorate-context").is_empty();
        self.check(passed, &format!("{}: {replicas} acknowledged/needed/N", answer.status))?;
        let answer = self.send(DemoRequest::get(2, format!("{TOWN}?r=2"))).await?;
        self.check(answer.body == "Tokyo, 9733276 people", &format!("R + W > N: read at R = 2 as {:?}", answer.body))
    }

    async fn take_redis_lock(&mut self) -> Result<(), Failure> {
        self.print_heading("Redis clients work unchanged: Ada takes a lock and counts, through gamma")?;
        self.check_redis(2, "SET lock ada NX EX 600", "+OK", "OK: Ada holds the lock").await?;
        self.check_redis(2, "INCR visits", ":1", "the counter is 1").await
    }

    async fn check_redis_lock(&mut self) -> Result<(), Failure> {
        self.print_heading("The lock and the counter have survived gamma, without a failover")?;
        self.check_redis(0, "SET lock bob NX EX 600", "$-1", "nil: Bob does not get the lock").await?;
        self.check_redis(1, "INCR visits", ":2", "the counter is 2").await
    }

    async fn lose_a_node(&mut self) -> Result<(), Failure> {
        self.print_heading("A node dies")?;
        let id = self.cluster.kill(2).unwrap_or_default();
        self.print_command(&format!("kill -9 {id}"))?;
        let status = self.wait_for_status("gamma is marked down", |status| {
            status.members.iter().any(|member| member.name == "gamma" && member.state == "down")
        });
        let status = status.await?;
        self.print_command(&format!("quorate status --endpoint {}", self.cluster.client_url(0)))?;
        for line in render(&status, false, self.paint).lines() {
            self.print_text(line)?;
        }
        let reported = status.attention.iter().any(|item| item.code == "member_down");
        self.check(reported, "the other nodes report gamma as down")
    }

    async fn serve_with_node_down(&mut self) -> Result<(), Failure> {
        self.print_heading(
            "With one node down, requests that need two replicas succeed and those that need three fail immediately",
        )?;
        let seen = self.send(DemoRequest::get(0, TOWN)).await?.header("quorate-context");
        let put = DemoRequest::put(0, format!("{TOWN}?w=2"), "Tokyo, written while gamma was down").context(&seen);
        let answer = self.send(put).await?;
        let replicas = answer.header("quorate-replicas");
        self.check(answer.status == 204, &format!("{} at W = 2: {replicas} acknowledged/needed/N", answer.status))?;
        let answer = self.send(DemoRequest::put(1, format!("{TOWN}?w=3"), "never")).await?;
        let problem = answer.json();
        let passed =
            answer.status == 503 && problem["code"] == "quorum_unavailable" && problem["outcome"] == "not_applied";
        let text = format!(
            "{} {} ({}): {}",
            answer.status,
            text(&problem["code"]),
            text(&problem["outcome"]),
            text(&problem["detail"])
        );
        self.check(passed, &text)?;
        let answer = self.send(DemoRequest::get(1, format!("{TOWN}?r=2"))).await?;
        let passed = answer.body == "Tokyo, written while gamma was down";
        self.check(passed, &format!("the rejected write had no effect: the value is still {:?}", answer.body))?;
        self.print_text("Every acknowledged write can still be read at R = 2 from the two remaining nodes:")?;
        let mut clients = self.clients()?;
        clients.truncate(2);
        let count = self.each_town("reading", &clients, |client, id, value| async move {
            let options = ReadOptions { timeout: Duration::from_secs(5), ..ReadOptions::default() };
            let found = client.get(id.clone(), options).await.map_err(Failure::from_read_error)?;
            let same =
                matches!(&found.siblings[..], [one] if one.value.as_ref().is_some_and(|found| found.bytes == value));
            let changed = format!("{id}") == TOWN;
            if same || changed { Ok(()) } else { Err(Failure::general(format!("{id} is not what was written"), "")) }
        });
        let count = count.await?;
        let total = towns().count();
        self.check(count == total, &format!("{count} of {total} towns read, none lost"))
    }

    async fn conflict(&mut self) -> Result<(), Failure> {
        self.print_heading("Concurrent writes are kept as siblings until a client resolves them")?;
        let first = self.send(DemoRequest::put(0, "orders/42?w=2", "tea")).await?;
        self.check(first.status == 204, &format!("{} from alpha", first.status))?;
        let second = self.send(DemoRequest::put(1, "orders/42?w=2", "coffee")).await?;
        let siblings = second.header("quorate-siblings");
        self.check(
            second.status == 204 && siblings == "2",
            &format!("{} from beta: {siblings} siblings", second.status),
        )?;
        let answer = self.send(DemoRequest::get(0, "orders/42")).await?;
        let problem = answer.json();
        let mut values: Vec<String> =
            problem["siblings"].as_array().into_iter().flatten().map(|sibling| text(&sibling["value"])).collect();
        values.sort();
        let passed = answer.status == 409 && problem["code"] == "siblings" && values == ["coffee", "tea"];
        self.check(passed, &format!("{} {}: {}", answer.status, text(&problem["code"]), values.join(" and ")))?;
        self.print_text(
            "The response has a context that covers both siblings. A write with that context replaces both:",
        )?;
        let put = DemoRequest::put(1, "orders/42?w=2", "tea, then coffee").context(&text(&problem["context"]));
        let answer = self.send(put).await?;
        self.check(answer.status == 204, &format!("{}: resolved", answer.status))?;
        let answer = self.send(DemoRequest::get(0, "orders/42?r=2")).await?;
        let passed = answer.status == 200 && answer.body == "tea, then coffee";
        self.check(passed, &format!("{}: {:?}", answer.status, answer.body))
    }

    async fn restart_node(&mut self) -> Result<(), Failure> {
        self.print_heading("The node restarts with its old data, and hinted handoff delivers the writes it missed")?;
        let alpha = self.status(0).await?;
        let beta = self.status(1).await?;
        self.print_command(&format!("quorate hints --endpoint {}", self.cluster.client_url(0)))?;
        let waiting: u64 = alpha.hints.iter().chain(&beta.hints).map(|hints| hints.keys).sum();
        self.check(waiting > 0, &format!("alpha and beta stored hints for gamma: {waiting} keys"))?;
        self.cluster.start(2)?;
        let took = self.cluster.wait_ready(2, &self.http).await?;
        self.wait_for_status("gamma is up again", |status| status.members.iter().all(|member| member.state == "up"))
            .await?;
        self.check(true, &format!("gamma is ready {} ms after its start", took.as_millis()))?;
        self.print_command(&format!("quorate hints wait --endpoint {}", self.cluster.client_url(0)))?;
        self.wait_for_status("all hints for gamma are replayed", |status| status.hints.is_empty()).await?;
        self.check(true, "all hints were replayed to gamma, without read repair")?;
        self.print_text("A read at R = 3 finds all replicas in sync:")?;
        let answer = self.send(DemoRequest::get(2, format!("{TOWN}?r=3&explain=1")).envelope()).await?;
        let envelope = self.envelope(&answer)?;
        let explain = envelope.explain.unwrap_or_default();
        for line in explain_table(&explain, &[], &[], self.paint).lines() {
            self.print_text(line)?;
        }
        let newest = envelope.siblings.first().and_then(|sibling| sibling.value.clone()).unwrap_or_default();
        let passed = envelope.siblings.len() == 1 && newest == "Tokyo, written while gamma was down";
        self.check(passed, &format!("{}: {newest:?}", answer.status))?;
        let mut versions: Vec<&Vec<String>> = explain.replicas.iter().map(|replica| &replica.dots).collect();
        versions.dedup();
        let healed = explain.replicas.len() == 3 && versions.len() == 1 && explain.repaired.is_empty();
        let version = versions.first().map(|dots| dots.join(" + ")).unwrap_or_default();
        self.check(healed, &format!("alpha, beta and gamma: {version}"))
    }

    /// Runs a dry-run repair to show that the replicas' Merkle trees match.
    async fn compare_merkle_trees(&mut self) -> Result<(), Failure> {
        self.print_heading(
            "Anti-entropy finds no differences: gamma compares each partition's Merkle tree with both other nodes",
        )?;
        self.print_command(&format!(
            "quorate repair --dry-run --node gamma --endpoint {}",
            self.cluster.client_url(0)
        ))?;
        let started = self.admin(Method::POST, "repairs", Some(r#"{"dry_run":true}"#)).await?;
        let path = format!("operations/{}", text(&started["id"]));
        let deadline = self.env.deadline_in(WAIT_TIMEOUT);
        let ended = loop {
            let now = self.admin(Method::GET, &path, None).await?;
            if now["state"] != "running" || !deadline.pause(POLL_INTERVAL).await {
                break now;
            }
        };
        let count = |name: &str| ended["repair"][name].as_u64().unwrap_or_default();
        let compared = count("compared");
        let differed = count("differed");
        let passed = ended["state"] == "done" && compared > 0 && differed == 0 && count("unfinished") == 0;
        let reason = ended["error"].as_str().map(|reason| format!(" ({reason})")).unwrap_or_default();
        self.check(passed, &format!("{} pairs of roots are equal, {differed} differ{reason}", compared - differed))?;
        self.print_text(
            "(Anti-entropy also runs hourly in the background, and reads repair the stale replicas they find.)",
        )
    }

    // -- Helpers --

    /// Returns one client per node, each trying its own node first.
    fn clients(&self) -> Result<Vec<Client>, Failure> {
        let nodes = self.cluster.len();
        let urls = |first: usize| (0..nodes).map(move |node| self.cluster.client_url((first + node) % nodes));
        let client = |first| {
            Client::new(ClientConfig::new(urls(first)), self.env.clone()).map(|client| client.without_routing())
        };
        let clients: Result<Vec<Client>, _> = (0..nodes).map(client).collect();
        clients.map_err(|error| Failure::general(error.to_string(), ""))
    }

    /// Runs an operation for every town concurrently and returns the number completed.
    async fn each_town<F>(
        &self,
        verb: &'static str,
        clients: &[Client],
        operation: impl Fn(Client, ObjectId, &'static str) -> F,
    ) -> Result<usize, Failure>
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let style = ProgressStyle::with_template("  {prefix} {bar:40} {pos}/{len}  {rate}  {elapsed}");
        let style = style.map_err(|error| Failure::general(error.to_string(), ""))?;
        let rate = |state: &ProgressState, text: &mut dyn std::fmt::Write| {
            // Writing to memory cannot fail.
            let _ = write!(text, "{:.0}/s", state.per_sec());
        };
        let style = style.with_key("rate", rate);
        let bar = ProgressBar::new(towns().count() as u64).with_style(style).with_prefix(verb);
        let bucket = Bucket::new("cities").map_err(|error| Failure::general(error.to_string(), ""))?;
        let jobs = towns().zip(clients.iter().cycle()).filter_map(|((key, value), client)| {
            let id = ObjectId::new(bucket.clone(), Key::new(key.as_bytes().to_vec()).ok()?);
            Some(operation(client.clone(), id, value))
        });
        let mut ends = stream::iter(jobs).buffer_unordered(CONCURRENCY);
        let mut count = 0;
        while let Some(ended) = ends.next().await {
            ended?;
            count += 1;
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(count)
    }

    /// Prints the equivalent curl command, then sends the request.
    async fn send(&self, ask: DemoRequest) -> Result<DemoResponse, Failure> {
        let url = format!("{}/v1/kv/{}", self.cluster.client_url(ask.node), ask.path);
        let mut curl = "curl -i".to_owned();
        let mut request = self.http.request(ask.method.clone(), &url);
        if ask.method != Method::GET {
            curl += &format!(" -X {}", ask.method);
        }
        if let Some(context) = &ask.context {
            curl += &format!(" -H 'Quorate-Context: {context}'");
            request = request.header("quorate-context", context);
        }
        if ask.envelope {
            curl += &format!(" -H 'Accept: {ENVELOPE_TYPE}'");
            request = request.header("accept", ENVELOPE_TYPE);
        }
        if let Some(body) = &ask.body {
            curl += &format!(" --data '{body}'");
            request = request.body(body.clone());
        }
        self.print_command(&format!("{curl} '{url}'"))?;
        let failed = |error: reqwest::Error| Failure::general(format!("{url}: {error}"), "");
        let response = request.send().await.map_err(failed)?;
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let body = response.text().await.map_err(failed)?;
        Ok(DemoResponse { status, headers, body })
    }

    /// Prints a redis-cli command, sends it, and checks that the reply is the line `expected`.
    async fn check_redis(&self, node: usize, command: &str, expected: &str, meaning: &str) -> Result<(), Failure> {
        let port = self.cluster.redis_port(node);
        self.print_command(&format!("redis-cli -p {port} {command}"))?;
        let exchange = async {
            let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", port)).await?);
            stream.write_all(format!("{command}\r\n").as_bytes()).await?;
            stream.lines().next_line().await
        };
        match self.env.timeout(WAIT_TIMEOUT, exchange).await {
            Ok(Ok(Some(reply))) if reply == expected => self.check(true, meaning),
            other => self.check(false, &format!("{other:?}")),
        }
    }

    fn envelope(&self, answer: &DemoResponse) -> Result<Envelope, Failure> {
        serde_json::from_slice(answer.body.as_bytes()).map_err(|error| {
            Failure::general(
                format!("response with status {} is not a valid envelope ({error}): {}", answer.status, answer.body),
                "",
            )
        })
    }

    /// Sends an admin API request to gamma.
    async fn admin(&self, method: Method, path: &str, body: Option<&'static str>) -> Result<Json, Failure> {
        let url = format!("{}/admin/{path}", self.cluster.admin_url(2));
        let request = self.http.request(method, &url).body(body.unwrap_or_default());
        fetch_json(request.header("content-type", "application/json"), &url).await
    }

    async fn status(&self, node: usize) -> Result<Status, Failure> {
        let url = format!("{}/admin/status", self.cluster.admin_url(node));
        fetch_json(self.http.get(url), "cannot fetch the status").await
    }

    /// Polls alpha and beta until both report a status that satisfies the predicate.
    async fn wait_for_status(&self, what: &str, condition: impl Fn(&Status) -> bool) -> Result<Status, Failure> {
        let deadline = self.env.deadline_in(WAIT_TIMEOUT);
        loop {
            let alpha = self.status(0).await?;
            let beta = self.status(1).await?;
            if condition(&alpha) && condition(&beta) {
                return Ok(alpha);
            }
            if !deadline.pause(POLL_INTERVAL).await {
                let shown = render(&alpha, false, self.paint);
                return Err(Failure::general(
                    format!("timed out after {WAIT_TIMEOUT:?} waiting until {what}\n{shown}"),
                    "",
                ));
            }
        }
    }

    fn print_heading(&mut self, title: &str) -> Result<(), Failure> {
        self.chapter += 1;
        print(format!("\n{}\n", self.paint.bold(&format!("{}. {title}", self.chapter))))
    }

    fn print_text(&self, text: &str) -> Result<(), Failure> {
        print(format!("  {text}\n"))
    }

    fn print_command(&self, command: &str) -> Result<(), Failure> {
        self.print_text(&self.paint.dim(&format!("$ {command}")))
    }

    /// Prints the observation if the check passed, and otherwise fails the demo.
    fn check(&self, passed: bool, seen: &str) -> Result<(), Failure> {
        if passed {
            return self.print_text(&format!("{} {seen}", self.paint.green("ok")));
        }
        let text = format!("step {} gave an unexpected result: {seen}", self.chapter);
        Err(Failure::general(text, "please report it with the lines above"))
    }
}

/// Returns a JSON string's contents, or an empty string for any other value.
fn text(json: &Json) -> String {
    json.as_str().unwrap_or_default().to_owned()
}

/// Sends a request and decodes the response. An error's message begins with `subject`.
async fn fetch_json<T: serde::de::DeserializeOwned>(
    request: reqwest::RequestBuilder,
    subject: &str,
) -> Result<T, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::general(format!("{subject}: {error}"), "");
    let answer = request.send().await.map_err(|error| failed(&error))?;
    let body = answer.bytes().await.map_err(|error| failed(&error))?;
    serde_json::from_slice(&body).map_err(|error| failed(&error))
}
