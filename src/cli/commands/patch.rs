//! `quorate patch`: updates a counter, set or map.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::json;
use serde_json::value::RawValue;

use super::atomic::{parse_amount, write_failure};
use super::objects::print_value;
use crate::cli::support::args::{ConnectionArgs, ObjectArgs};
use crate::cli::support::connect::client;
use crate::cli::support::levels::{Effect, Levels};
use crate::cli::support::object_io::{object_id, show_explain, value_bytes};
use crate::cli::support::output::{Exit, Failure, Format, print_json};
use crate::kv::{ContextToken, ErrorCode, Kv, Lifetime, Update, WriteAnswer, WriteOptions, WriteRequest};
use crate::protocol::quorum::Level;
use crate::protocol::types::parse::excerpt;
use crate::protocol::types::secret::without_bom;
use crate::protocol::types::{self, ObjectId};

pub(super) const PATCH: &str = "\
The bucket must have mode=counter, set or map. The parts apply together, in this order: --clear, --remove, --add or
--set, --increment. A remove covers what a read at level W sees, and a concurrent update survives it. Any update
but a remove creates an absent key, even one with only --ttl; `quorate touch` does not.

Examples:
  quorate patch likes post-1 --increment 2
  quorate patch carts ada --add tea --add milk --remove rum
  quorate patch users ada --set city=London --increment logins=1
  quorate patch users ada --set-json tags='[\"admin\"]' -w local_quorum
  quorate patch carts ada '{\"add\": [\"tea\"]}'              the body of an HTTP PATCH";

#[derive(Args, Debug)]
pub(super) struct PatchArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// The update as JSON, instead of the flags that change the value; `-` reads it from stdin.
    json: Option<String>,
    #[command(flatten)]
    parts: UpdateArgs,
    /// A new time to live. Default: keep the key's expiry.
    #[arg(long, value_name = "TIME")]
    ttl: Option<Lifetime>,
    /// Keep the expiry of a key that has a value. The time to live then applies only to a new key.
    #[arg(long)]
    keep_ttl: bool,
    /// Replicas that must acknowledge the write: a number, one, quorum, all. Default: the bucket's setting.
    #[arg(short, long = "consistency", value_name = "W")]
    w: Option<Level>,
    /// Use a sloppy quorum: hints stored for down replicas count toward W.
    #[arg(long)]
    sloppy: bool,
    /// Remove only what the read that returned this causal context saw.
    #[arg(long)]
    context: Option<String>,
    /// Print a per-replica trace to stderr.
    #[arg(long)]
    explain: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The flags that make up an update.
#[derive(Args, Debug)]
struct UpdateArgs {
    /// Add a member to a set. Can be repeated, as can the next four.
    #[arg(long, value_name = "MEMBER", allow_negative_numbers = true)]
    add: Vec<String>,
    /// Remove a member from a set, or a field from a map.
    #[arg(long, value_name = "NAME", allow_negative_numbers = true)]
    remove: Vec<String>,
    /// Set a field of a map to a string.
    #[arg(long, value_name = "FIELD=TEXT")]
    set: Vec<String>,
    /// Set a field of a map to any JSON value.
    #[arg(long, value_name = "FIELD=JSON")]
    set_json: Vec<String>,
    /// Add to a counter, or to a field of a map.
    #[arg(long, value_name = "[FIELD=]N", allow_negative_numbers = true)]
    increment: Vec<String>,
    /// Remove the whole value first.
    #[arg(long)]
    clear: bool,
}

fn usage(text: impl Into<String>) -> Failure {
    Failure::usage(text.into(), "`quorate patch --help` has examples")
}

impl UpdateArgs {
    fn to_update(&self) -> Result<Update, Failure> {
        let update = if self.clear { Update::new().clear() } else { Update::new() };
        let update = self.remove.iter().fold(update, Update::remove);
        let update = self.add.iter().fold(update, Update::insert);
        self.with_increments(self.with_fields(update)?)
    }

    fn with_fields(&self, update: Update) -> Result<Update, Failure> {
        let mut fields = BTreeMap::new();
        for (flag, pairs, is_json) in [("--set", &self.set, false), ("--set-json", &self.set_json, true)] {
            for pair in pairs {
                let missing = || usage(format!("{flag} needs FIELD=VALUE, got {:?}", excerpt(pair)));
                let (field, text) = pair.split_once('=').ok_or_else(missing)?;
                let value = if is_json { serde_json::from_str(text) } else { serde_json::value::to_raw_value(text) };
                let invalid = |error| usage(format!("the value of {:?} is not JSON: {error}", excerpt(field)));
                if fields.insert(field, value.map_err(invalid)?).is_some() {
                    return Err(usage(format!("the field {:?} is set twice", excerpt(field))));
                }
            }
        }
        let set = fields.into_iter().try_fold(update, |update, (field, value)| update.set(field, &value));
        set.map_err(|error| usage(error.to_string()))
    }

    fn with_increments(&self, mut update: Update) -> Result<Update, Failure> {
        let mut amounts = BTreeMap::new();
        for given in &self.increment {
            let (field, amount) = given.rsplit_once('=').map_or((None, &**given), |(field, n)| (Some(field), n));
            if amounts.insert(field, parse_amount(amount)?).is_some() {
                return Err(usage("--increment names the same counter twice; add up the amounts"));
            }
        }
        if amounts.len() > 1 && amounts.contains_key(&None) {
            return Err(usage("--increment takes either N for a counter, or FIELD=N for a map"));
        }
        for (field, amount) in amounts {
            update = match field {
                Some(field) => update.increment_field(field, amount),
                None => update.increment(amount),
            };
        }
        Ok(update)
    }
}

impl PatchArgs {
    fn take_update(&mut self) -> Result<Update, Failure> {
        let json = self.json.take().or_else(|| self.object.take_next_argument());
        let update = self.parts.to_update()?;
        match (json, update == Update::new()) {
            (None, true) if self.ttl.is_none() => {
                Err(usage("nothing to change; give --add, --remove, --set, --increment, --clear or --ttl"))
            }
            (None, _) => Ok(update),
            (Some(_), false) => Err(usage("give the update either as JSON or as flags, not both")),
            (Some(json), true) => types::json::from_object(without_bom(&value_bytes(&json)?))
                .map_err(|error| usage(format!("invalid update: {error}"))),
        }
    }
}

pub(super) async fn patch(mut args: PatchArgs) -> Result<(), Failure> {
    let update = args.take_update()?;
    let id = object_id(&args.object)?;
    let levels = Levels::for_write(None, None, args.w, args.sloppy);
    let timeout = args.connection.timeout;
    let client = levels.apply_to(&client(&args.connection)?);
    let effect = if update.removes() { Effect::Removes } else { Effect::Stores };
    let read = async || levels.read_before_write(&client, &id, effect, timeout).await;

    let mut options = levels.write_options(timeout);
    options.context = args.context.clone().map(ContextToken);
    options.ttl = args.ttl.unwrap_or_default();
    options.explain = args.explain;
    if effect == Effect::Removes && options.context.is_none() && levels.needs_read_at_r(&client, &id, timeout).await? {
        options.floor = Some(read().await?.floor);
    }

    let request = WriteRequest { keep_ttl: args.keep_ttl, ..WriteRequest::update(id.clone(), update) };
    let send = async |options| client.submit(request.clone().with_options(options)).await;
    let answer = match send(options.clone()).await {
        Err(error) if error.code == ErrorCode::ContextRequired => {
            send(WriteOptions { context: Some(read().await?.context), ..options }).await
        }
        answer => answer,
    };
    let answer = answer.map_err(|error| write_failure(&id, &error))?;
    if let Some(explain) = &answer.explain {
        show_explain(&client, &id, explain).await;
    }
    show_value(&id, &answer, args.connection.output)
}

fn show_value(id: &ObjectId, answer: &WriteAnswer, output: Option<Format>) -> Result<(), Failure> {
    #[derive(serde::Serialize)]
    struct Patched<'a> {
        value: &'a RawValue,
        #[serde(flatten)]
        details: serde_json::Value,
    }
    let value = answer.siblings.iter().flatten().find_map(|sibling| sibling.value.as_ref());
    let Some(value) = value.and_then(|value| serde_json::from_slice::<&RawValue>(&value.bytes).ok()) else {
        return Err(Failure::new(Exit::Unknown, "the update was applied, but the response has no value", ""));
    };
    if output != Some(Format::Json) {
        return print_value(format!("{value}\n").as_bytes());
    }
    let details = json!({
        "bucket": id.bucket.as_str(), "key": String::from_utf8_lossy(id.key.as_bytes()), "etag": answer.etag.to_string(),
        "context": answer.context, "write": answer.counted, "explain": answer.explain,
    });
    print_json(&Patched { value, details })
}
