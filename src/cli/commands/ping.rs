//! `quorate ping`: checks that endpoints respond to clients.

use serde_json::json;

use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client_with;
use crate::cli::support::output::{Failure, Format, micros, print, print_json};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;

pub(super) const PING: &str = "\
Sends one request to each endpoint, and fails unless all of them respond. The time includes connecting. A response
does not mean that a quorum is available; `quorate status` shows that.

Examples:
  quorate ping
  quorate ping --endpoint 127.0.0.1:7400,127.0.0.1:7410";

pub(super) async fn ping(args: ConnectionArgs) -> Result<(), Failure> {
    let results = join_all(args.endpoints.iter().map(|endpoint| round_trip_micros(endpoint, &args))).await;
    let responses = args.endpoints.iter().zip(&results);
    if args.output == Some(Format::Json) {
        let entries = responses.map(|(endpoint, result)| match result {
            Ok(time) => json!({ "endpoint": endpoint, "time_us": time }),
            Err(failure) => json!({ "endpoint": endpoint, "error": failure.text }),
        });
        print_json(&entries.collect::<Vec<_>>())?;
    } else {
        let lines = responses.filter_map(|(endpoint, result)| {
            Some(format!("PONG from {endpoint} in {}\n", micros(Some(*result.as_ref().ok()?))))
        });
        print(lines.collect::<String>())?;
    }
    let failures = results.into_iter().filter_map(Result::err);
    failures.reduce(|all, next| Failure { text: format!("{}\n{}", all.text, next.text), ..all }).map_or(Ok(()), Err)
}

async fn round_trip_micros(endpoint: &str, args: &ConnectionArgs) -> Result<u64, Failure> {
    let client = client_with(args, |config| (config.endpoints, config.max_attempts) = (vec![endpoint.to_owned()], 1))?;
    let clock = Env::real().clock;
    let start = clock.now();
    client.buckets(args.timeout).await.map_err(Failure::from_read_error)?;
    Ok(u64::try_from(clock.now().since(start).as_micros()).unwrap_or(u64::MAX))
}
