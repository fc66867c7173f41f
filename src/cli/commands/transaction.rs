//! `quorate transaction`.

use clap::Args;

use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::value_bytes;
use crate::cli::support::output::{Exit, Failure, print_json};
use crate::kv::wire::transaction::{TransactionDocument, TransactionResults};
use crate::kv::{Error, ErrorCode, ErrorReason, Kv, Outcome, TransactionRequest};
use crate::protocol::types::Bucket;

pub(super) const TRANSACTION: &str = r#"The request is the JSON body of POST /v1/buckets/BUCKET/transaction, and the results are printed as JSON. A condition
has a key, and either "etag" or "exists". An op is get, put, delete or increment. If a condition fails, nothing is
changed and the exit code is 7.

Examples:
  quorate transaction bank '{"ops": [{"op": "increment", "key": "ada", "amount": -30},
                                     {"op": "increment", "key": "bob", "amount": 30}]}'
  quorate transaction users - < sign-up.json"#;

#[derive(Args, Debug)]
#[command(mut_arg("timeout", |arg| arg.default_value("5s")))]
pub(super) struct TransactionArgs {
    /// The bucket, which must have mode=linearizable.
    bucket: String,
    /// The request in JSON; `-` reads it from stdin.
    request: String,
    /// Makes it safe to run the command again after an unknown outcome.
    #[arg(long, value_name = "TEXT")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn transaction(args: TransactionArgs) -> Result<(), Failure> {
    let usage = |text: String| Failure::usage(text, "`quorate transaction --help` has an example");
    let bucket = Bucket::new(&args.bucket).map_err(|invalid| usage(invalid.to_string()))?;
    let request = TransactionRequest {
        idempotency_key: args.idempotency_key.map(Into::into),
        timeout: args.connection.timeout,
        ..TransactionDocument::parse(bucket, &value_bytes(&args.request)?).map_err(|error| usage(error.detail))?
    };
    let answer = client(&args.connection)?.transact(request).await.map_err(|error| failure(&error))?;
    print_json(&TransactionResults::from(answer))
}

fn failure(error: &Error) -> Failure {
    let failure = Failure::from_write_error(error);
    let (exit, next) = match (error.outcome, error.code, error.reason()) {
        (Outcome::Unknown, ..) => (failure.exit, "read the keys to check; with --idempotency-key it is safe to retry"),
        (_, ErrorCode::PreconditionFailed, _) => (Exit::Condition, "read the key again, and retry with its new state"),
        (_, _, Some(ErrorReason::NotAnInteger | ErrorReason::Overflow)) => (Exit::Failed, ""),
        (_, _, Some(ErrorReason::NotLinearizable | ErrorReason::TransactionTooLarge)) => (failure.exit, ""),
        (_, ErrorCode::QuorumUnavailable | ErrorCode::WriteTimeout, _) => (failure.exit, "check `quorate status`"),
        _ => return failure,
    };
    Failure::new(exit, failure.text, next)
}
