//! `quorate index`: create, list, show, drop.

mod args;
mod definitions;
mod query;

use std::time::Duration;

use comfy_table::Cell;

use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, Format, OutputStyle, note, print, print_json, size, state_cell, table};
use crate::client::Client;
use crate::kv::index::unknown_index_error;
use crate::kv::{BuildState, Error, ErrorCode, IndexKv, IndexProgress, IndexScope, IndexSpec, IndexStatus, Kv};
use crate::platform::env::Env;
use crate::protocol::index::IndexVersion;
use crate::protocol::types::Bucket;
use args::{CreateArgs, IndexCommand, Scope};
pub(super) use args::{INDEX, IndexArgs};
pub(super) use query::QueryArgs;

/// Minimum timeout of a request. A change needs a new layout, and a status involves every member.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn index(IndexArgs { command }: IndexArgs) -> Result<(), Failure> {
    let target = command.target();
    let ConnectionArgs { timeout, output, .. } = target.connection;
    let bucket = parse_bucket(&target.bucket)?;
    let client = client(&target.connection)?.outwaiting_rate_limits();
    let indexes = BucketIndexes::new(&client, &bucket, timeout);
    match command {
        IndexCommand::Create(args) => create(&indexes, args).await,
        IndexCommand::List(_) => {
            let all = indexes.list().await.map_err(|error| read_failure(&error))?;
            match output {
                Some(Format::Json) => print_json(&serde_json::json!({ "indexes": all })),
                _ if all.is_empty() => print(b"No indexes found.\n"),
                _ => print(index_table(&all)),
            }
        }
        IndexCommand::Show(args) => print_status(&indexes.status(&args.name).await?, output),
        IndexCommand::Drop(args) => {
            let dropped = indexes.api.drop_index(bucket.clone(), args.name.clone(), indexes.timeout).await;
            dropped.map_err(|error| change_failure(&error))?;
            note(&format!("index {} of {bucket} dropped", args.name));
            match output {
                Some(Format::Json) => print_json(&serde_json::json!({ "dropped": args.name })),
                _ => Ok(()),
            }
        }
    }
}

/// The indexes of one bucket in a cluster.
pub(super) struct BucketIndexes<'a> {
    api: &'a dyn IndexKv,
    bucket: &'a Bucket,
    timeout: Duration,
}

impl<'a> BucketIndexes<'a> {
    pub(super) fn new(client: &'a Client, bucket: &'a Bucket, timeout: Duration) -> Self {
        let api = client.as_indexes().expect("the client supports indexes");
        Self { api, bucket, timeout: timeout.max(MIN_TIMEOUT) }
    }

    async fn list(&self) -> Result<Vec<IndexStatus>, Error> {
        self.api.indexes(self.bucket.clone(), self.timeout).await
    }

    async fn status(&self, name: &str) -> Result<IndexStatus, Failure> {
        let all = self.list().await.map_err(|error| read_failure(&error))?;
        let found = all.into_iter().find(|index| index.name == name);
        found.ok_or_else(|| read_failure(&unknown_index_error(self.bucket, name)))
    }

    async fn create(&self, name: &str, spec: IndexSpec) -> Result<bool, Failure> {
        let created = self.api.create_index(self.bucket.clone(), name.to_owned(), spec, self.timeout).await;
        created.map_err(|error| change_failure(&error))
    }
}

async fn create(indexes: &BucketIndexes<'_>, args: CreateArgs) -> Result<(), Failure> {
    let name = &args.index.name;
    let spec = match args.scope {
        Scope::Bucket => IndexSpec::new(args.fields),
        Scope::Group => IndexSpec::new(args.fields).within_group(),
    };
    let done = if indexes.create(name, spec).await? { "created" } else { "exists already" };
    note(&format!("index {name} of {} {done}", indexes.bucket));
    let clock = Env::real().clock;
    let mut interval = FIRST_POLL_INTERVAL;
    let mut reported = String::new();
    loop {
        let status = indexes.status(name).await?;
        if status.ready || !args.wait {
            return print_status(&status, args.index.target.connection.output);
        }
        status.check_can_become_ready().map_err(|error| Failure::general(error.detail, ""))?;
        let progress = status.members.iter().map(progress_label).collect::<Vec<_>>().join(", ");
        if progress != reported {
            note(&format!("building: {progress}"));
            reported = progress;
        }
        clock.sleep(interval).await;
        interval = MAX_POLL_INTERVAL.min(2 * interval);
    }
}

fn progress_label(member: &IndexProgress) -> String {
    match member.state {
        BuildState::Unreachable => format!("{} unreachable", member.node),
        BuildState::Building | BuildState::Built => format!("{} {}%", member.node, member.percent),
    }
}

fn index_table(indexes: &[IndexStatus]) -> String {
    let row = |index: &IndexStatus| {
        let built = index.members.iter().filter(|member| member.state == BuildState::Built).count();
        vec![
            Cell::new(&index.name),
            Cell::new(if index.scope == IndexScope::Group { "group" } else { "bucket" }),
            Cell::new(if index.ready { "yes" } else { "no" }),
            Cell::new(format!("{built}/{}", index.members.len())),
            Cell::new(index.fields.join(" ")),
        ]
    };
    table(&["INDEX", "SCOPE", "READY", "BUILT", "FIELDS"], indexes.iter().map(row).collect(), OutputStyle::stdout())
}

fn print_status(status: &IndexStatus, output: Option<Format>) -> Result<(), Failure> {
    if output == Some(Format::Json) {
        return print_json(status);
    }
    let row = |member: &IndexProgress| {
        let node = Cell::new(&member.node);
        let state = match member.state {
            BuildState::Unreachable => {
                return vec![
                    node,
                    state_cell("unreachable"),
                    Cell::new("-"),
                    Cell::new("-"),
                    Cell::new("-"),
                    Cell::new("-"),
                ];
            }
            BuildState::Building => "building",
            BuildState::Built => "built",
        };
        let figure = |text: String| Cell::new(if member.counted { text } else { text + "+" });
        vec![
            node,
            state_cell(state),
            Cell::new(format!("{}%", member.percent)),
            figure(member.not_indexed.to_string()),
            figure(member.truncated.to_string()),
            figure(size(member.bytes)),
        ]
    };
    if status.version == IndexVersion::V1 as u32 {
        note("note: this index has the rules of release 0.6.0, in which only the first field may be an array");
    }
    let rows = status.members.iter().map(row).collect();
    let members =
        table(&["NODE", "STATE", "PROGRESS", "NOT INDEXED", "TRUNCATED", "SIZE"], rows, OutputStyle::stdout());
    print(format!("{}\n{members}", index_table(std::slice::from_ref(status))))
}

fn read_failure(error: &Error) -> Failure {
    with_advice(Failure::from_read_error(error), error)
}

fn change_failure(error: &Error) -> Failure {
    with_advice(Failure::from_write_error(error), error)
}

fn with_advice(failure: Failure, error: &Error) -> Failure {
    let next = match error.code {
        // The error names the next command.
        ErrorCode::NotKnown => "",
        ErrorCode::BadParameter => "`quorate index create --help` has examples",
        ErrorCode::Undecided => "check `quorate index list BUCKET`, and retry if the change was not applied",
        ErrorCode::QuorumUnavailable | ErrorCode::LayoutRefused | ErrorCode::LayoutConflict => {
            "check `quorate status` for members that are down or a layout change in progress, then retry"
        }
        _ => return failure,
    };
    failure.with_next(next)
}
