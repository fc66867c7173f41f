//! `quorate doctor`: checks this machine and the cluster, and suggests fixes.
//!
//! [`machine`] checks the local configuration and resources, and [`cluster`] checks what the members report. Passing
//! checks also produce a [`Finding`], so the output shows everything that was checked.

mod cluster;
mod finding;
mod machine;
mod security;

use std::path::PathBuf;

use clap::Args;

use crate::cli::support::args::{AdminArgs, ServerArgs, parse_key_value};
use crate::cli::support::output::{Failure, OutputStyle, print_as};
use finding::{Finding, Verdict};

pub(super) const DOCTOR: &str = "\
Checks the local server configuration (the installed package's file, unless --config is given), disk space, open file
limits and secret file permissions, then queries every member's health. Changes nothing. Exits with 1 if a check
fails.

Examples:
  quorate doctor
  quorate doctor --config ./quorate.toml
  quorate doctor --endpoint http://alpha:7400 --admin-token-file token -o json";

#[derive(Args, Debug)]
pub(super) struct DoctorArgs {
    /// The configuration file of the server on this machine.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// A setting override that the server is started with.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    settings: Vec<(String, String)>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl DoctorArgs {
    /// Returns the equivalent `quorate server` arguments.
    fn server(&self) -> ServerArgs {
        ServerArgs { config: self.config.clone(), settings: self.settings.clone(), ..ServerArgs::default() }
    }
}

pub(super) async fn doctor(args: DoctorArgs) -> Result<(), Failure> {
    let mut findings = machine::run_checks(&args.server());
    findings.extend(cluster::run_checks(&args.admin).await);
    print_as(args.admin.connection.output, &findings, |_, paint| render(&findings, paint))?;
    match findings.iter().filter(|finding| finding.verdict == Verdict::Failed).count() {
        0 => Ok(()),
        failed => Err(Failure::general(format!("{failed} of {} checks failed", findings.len()), "")),
    }
}

fn render(findings: &[Finding], paint: OutputStyle) -> String {
    let names = findings.iter().map(|finding| finding.check.len()).max().unwrap_or_default();
    let indent = 7 + names + 2;
    let line = |finding: &Finding| {
        let label = match finding.verdict {
            Verdict::Passed => paint.green("ok   "),
            Verdict::Note => paint.yellow("note "),
            Verdict::Failed => paint.red("ERROR"),
        };
        let text = format!("{label}  {:names$}  {}\n", finding.check, paint.wrapped(&finding.text, indent));
        match finding.next.as_str() {
            "" => text,
            next => {
                text + &format!(
                    "{}{}\n",
                    " ".repeat(indent),
                    paint.bold(&format!("-> {}", paint.wrapped(next, indent + 3)))
                )
            }
        }
    };
    findings.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_wrap_to_terminal_width() {
        let findings = [
            Finding::ok("disk", "40 GiB free"),
            Finding::failed("members", "n3 at 127.0.0.1:7422 is down: it has not answered for 12 s", "quorate members"),
        ];
        let lines = [
            "ok     disk     40 GiB free",
            "ERROR  members  n3 at 127.0.0.1:7422 is down: it",
            "                has not answered for 12 s",
            "                -> quorate members",
        ];
        assert_eq!(render(&findings, OutputStyle::fixed(false, 50)), lines.join("\n") + "\n");
    }
}
