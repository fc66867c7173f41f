//! `quorate token`: maintains the file of access tokens. It needs no running node.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::Cell;
use serde_json::json;

use crate::cli::support::output::{Exit, Failure, Format, OutputStyle, note, print, print_json, table, warn};
use crate::cli::support::staged_file::StagedFile;
use crate::kv::wire::to_base64;
use crate::platform::env::Env;
use crate::platform::security::expiry::Expiry;
use crate::platform::security::file::{self, FileError};
use crate::platform::security::tokens::{BucketPattern, Grant, Right, SECRET_PREFIX, Token, Tokens};
use crate::protocol::types::parse;

pub(super) const TOKEN: &str = "\
Nodes read the file named by node.access.tokens_file. After a change, copy it to every node and send them SIGHUP.

Examples:
  quorate token create shop --file tokens --read carts --write carts
  quorate token list --file tokens
  quorate token revoke shop --file tokens";

const CREATE: &str = "\
Prints the token once; the file keeps only its hash. BUCKET is a name, a prefix such as 'eu.*', or '*'. No right
implies another, and `quorate put` needs both read and write.

Examples:
  quorate token create reports --file tokens --read 'eu.*' --expires-in 90d > reports.token
  quorate token create ops --file tokens --admin --manage '*' > ops.token";

const LIMIT: &str = "\
Examples:
  quorate token limit reports 500 --file tokens
  quorate token limit reports 0 --file tokens          remove the limit";

const LIST: &str = "\
Examples:
  quorate token list --file tokens";

const REVOKE: &str = "\
Examples:
  quorate token revoke shop --file tokens";

/// Mode of a new token file. It holds no secrets, and the node may run as another user.
pub(super) const FILE_MODE: u32 = 0o644;
const RELOAD_ADVICE: &str = "to apply this, copy the file to every node and send them SIGHUP";

#[derive(Args, Debug)]
pub(super) struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Subcommand, Debug)]
enum TokenCommand {
    /// Add a token and print it.
    #[command(after_help = CREATE)]
    Create {
        /// The token's name, shown in the audit log.
        name: String,
        #[command(flatten)]
        file: TokenFile,
        #[command(flatten)]
        rights: Rights,
        /// Limit the token's requests per second, over all nodes.
        #[arg(long, value_name = "RATE")]
        max_rate: Option<NonZeroU64>,
        /// Make the token expire after this time, such as 12h or 90d. Default: never.
        #[arg(long, value_name = "TIME", value_parser = parse::duration)]
        expires_in: Option<Duration>,
    },
    /// Change a token's rate limit.
    #[command(after_help = LIMIT)]
    Limit {
        /// The token's name.
        name: String,
        /// Requests per second over all nodes, or 0 for no limit.
        max_rate: u64,
        #[command(flatten)]
        file: TokenFile,
    },
    /// List the tokens and their rights.
    #[command(after_help = LIST)]
    List {
        #[command(flatten)]
        file: TokenFile,
        /// Output format.
        #[arg(short, long, value_name = "FORMAT")]
        output: Option<Format>,
    },
    /// Remove a token.
    #[command(after_help = REVOKE)]
    Revoke {
        /// The token's name.
        name: String,
        #[command(flatten)]
        file: TokenFile,
    },
}

#[derive(Args, Debug)]
struct TokenFile {
    /// The file of token hashes.
    #[arg(long = "file", value_name = "FILE")]
    path: PathBuf,
}

impl TokenFile {
    /// Returns the file's text and tokens.
    fn read(&self) -> Result<(String, Tokens), Failure> {
        let failure =
            |error: FileError| Failure::usage(error.to_string(), "--file is the nodes' node.access.tokens_file");
        let text = file::read(&self.path).map_err(failure)?;
        let tokens = Tokens::parse(&text).map_err(|error| failure(FileError::new(&self.path, error)))?;
        Ok((text, tokens))
    }
}

#[derive(Args, Debug)]
struct Rights {
    /// Allow reading values and listing keys.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',')]
    read: Vec<BucketPattern>,
    /// Allow writing and deleting values.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',')]
    write: Vec<BucketPattern>,
    /// Allow configuring, purging and deleting the bucket.
    #[arg(long, value_name = "BUCKET", value_delimiter = ',')]
    manage: Vec<BucketPattern>,
    /// Allow reading status and metrics.
    #[arg(long)]
    monitor: bool,
    /// Allow everything on the admin API.
    #[arg(long)]
    admin: bool,
}

impl Rights {
    fn into_grants(self) -> BTreeSet<Grant> {
        [(Right::Read, self.read), (Right::Write, self.write), (Right::Manage, self.manage)]
            .into_iter()
            .flat_map(|(right, patterns)| patterns.into_iter().map(move |pattern| Grant::Buckets(right, pattern)))
            .chain(self.monitor.then_some(Grant::Monitor))
            .chain(self.admin.then_some(Grant::Admin))
            .collect()
    }
}

pub(super) fn token(args: TokenArgs) -> Result<(), Failure> {
    match args.command {
        TokenCommand::Create { name, file, rights, max_rate, expires_in } => {
            create(&file, &name, rights.into_grants(), max_rate, expires_in.map(expiry_after).transpose()?)
        }
        TokenCommand::Limit { name, max_rate, file } => limit(&file, &name, NonZeroU64::new(max_rate)),
        TokenCommand::List { file, output } => list(&file.read()?.1, output),
        TokenCommand::Revoke { name, file } => revoke(&file, &name),
    }
}

fn expiry_after(lifetime: Duration) -> Result<Expiry, Failure> {
    let end = Env::real().clock.wall() + lifetime;
    if lifetime.as_secs() > 0
        && let Some(expiry) = Expiry::from_unix_seconds(end.0.div_ceil(1000))
    {
        return Ok(expiry);
    }

    let text = "--expires-in must be at least 1s, and end by the year 9999";
    Err(Failure::usage(text, "leave it out for a token that never expires"))
}

fn create(
    file: &TokenFile,
    name: &str,
    grants: BTreeSet<Grant>,
    max_rate: Option<NonZeroU64>,
    expiry: Option<Expiry>,
) -> Result<(), Failure> {
    if grants.is_empty() {
        return Err(Failure::usage("a token needs a right", "add --read, --write, --manage, --monitor or --admin"));
    }
    let (secret, token) = generate(name, grants)?;
    let token = token.with_max_rate(max_rate).with_expiry(expiry);
    let staged = StagedFile::create(&file.path, FILE_MODE)?;
    let (text, tokens) = if file.path.exists() { file.read()? } else { Default::default() };
    if tokens.iter().any(|token| token.name == name) {
        let next = "choose another name, or first remove it with `quorate token revoke`";
        return Err(Failure::general(format!("a token named {name} already exists"), next));
    }
    // Printed first, so that a failure cannot leave a token whose secret is lost.
    print(format!("{secret}\n"))?;
    staged.commit(&format!("{text}{token}\n"))?;
    note(&format!("created token {name}, which cannot be shown again; {RELOAD_ADVICE}"));
    if let Some(expiry) = expiry {
        note(&format!("it expires at {expiry}"));
    }
    Ok(())
}

/// Returns a new token's secret, and its entry for the token file.
pub(super) fn generate(name: &str, grants: BTreeSet<Grant>) -> Result<(String, Token), Failure> {
    let secret = format!("{SECRET_PREFIX}{}", random_text()?);
    let token = Token::new(name, blake3::hash(secret.as_bytes()), grants)
        .map_err(|error| Failure::usage(error.to_string(), "use a name such as `shop`"))?;
    Ok((secret, token))
}

/// Returns 256 random bits as text.
pub(super) fn random_text() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    let filled = rustls::crypto::aws_lc_rs::default_provider().secure_random.fill(&mut bytes);
    filled.map_err(|_| Failure::general("the system's random number generator failed", ""))?;
    Ok(to_base64(&bytes))
}

fn list(tokens: &Tokens, output: Option<Format>) -> Result<(), Failure> {
    let mut all: Vec<&Token> = tokens.iter().collect();
    all.sort_by_key(|token| &token.name);
    all.iter().copied().for_each(warn_of_expiry);
    let rights = |token: &Token| token.grants.iter().map(Grant::to_string).collect::<Vec<_>>();
    if output == Some(Format::Json) {
        let document = |token: &Token| {
            let mut document = json!({ "name": token.name, "rights": rights(token) });
            if let Some(rate) = token.max_rate {
                document["max_rate"] = json!(rate);
            }
            if let Some(expiry) = token.expiry {
                document["expires_at"] = json!(expiry.to_string());
            }
            document
        };
        return print_json(&all.into_iter().map(document).collect::<Vec<_>>());
    }
    let row = |token: &Token| {
        let rate = token.max_rate.map(|rate| format!(" max_rate={rate}")).unwrap_or_default();
        let expiry = token.expiry.map(|expiry| format!(" expires={expiry}")).unwrap_or_default();
        vec![Cell::new(&token.name), Cell::new(rights(token).join(" ") + &rate + &expiry)]
    };
    print(table(&["NAME", "RIGHTS"], all.into_iter().map(row).collect(), OutputStyle::stdout()))
}

fn warn_of_expiry(token: &Token) {
    let Some(expiry) = token.expiry else { return };
    let now = Env::real().clock.wall();
    if expiry.has_passed(now) {
        warn("warning:", &format!("token {} expired at {expiry}", token.name));
    } else if expiry.is_near(now) {
        warn("warning:", &format!("token {} expires at {expiry}", token.name));
    }
}

fn limit(file: &TokenFile, name: &str, max_rate: Option<NonZeroU64>) -> Result<(), Failure> {
    replace_line(file, name, |token, line| {
        let end = line.find('#').map_or(line.trim_end().len(), |comment| line[..comment].trim_end().len());
        format!("{}{}", token.clone().with_max_rate(max_rate), &line[end..])
    })?;
    note(&format!("changed the limit of token {name}; {RELOAD_ADVICE}"));
    Ok(())
}

fn revoke(file: &TokenFile, name: &str) -> Result<(), Failure> {
    replace_line(file, name, |_, _| String::new())?;
    note(&format!("revoked token {name}; {RELOAD_ADVICE}"));
    Ok(())
}

/// Rewrites the line of one token, including its line break.
fn replace_line(file: &TokenFile, name: &str, replace: impl Fn(&Token, &str) -> String) -> Result<(), Failure> {
    let staged = StagedFile::create(&file.path, FILE_MODE)?;
    let (text, tokens) = file.read()?;
    let Some(token) = tokens.iter().find(|token| token.name == name) else {
        let text = format!("{} has no token with that name", file.path.display());
        return Err(Failure::new(Exit::NotFound, text, "`quorate token list` shows the names"));
    };
    let rewrite =
        |line: &str| if line.split_whitespace().next() == Some(name) { replace(token, line) } else { line.to_owned() };
    staged.commit(&text.split_inclusive('\n').map(rewrite).collect::<String>())
}
