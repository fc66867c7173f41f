//! Shell completions and man pages, generated from the clap definitions.

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::cli::support::output::{Failure, note, print};

pub(super) const COMPLETIONS: &str = "\
The Debian package installs completions for bash, zsh and fish.

Examples:
  quorate completions bash > ~/.local/share/bash-completion/completions/quorate
  quorate completions zsh > ~/.zfunc/_quorate             with ~/.zfunc in fpath
  quorate completions fish > ~/.config/fish/completions/quorate.fish";

pub(super) const MAN: &str = "\
Examples:
  quorate man | man -l -                                  view the main page
  quorate man ~/.local/share/man/man1                     a page for each command: man quorate-put";

#[derive(Args, Debug)]
pub(super) struct CompletionsArgs {
    /// The shell.
    shell: Shell,
}

#[derive(Args, Debug)]
pub(super) struct ManArgs {
    /// Output directory for all pages. If omitted, the main page is printed to stdout.
    dir: Option<PathBuf>,
}

pub(super) fn completions(args: &CompletionsArgs, mut root: Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut root, "quorate", &mut script);
    print(&script)
}

pub(super) fn man(args: &ManArgs, root: Command) -> Result<(), Failure> {
    let failed = |place: &str, error: io::Error| {
        Failure::general(format!("{place} cannot be written: {error}"), "give `quorate man DIR` a writable directory")
    };
    let mut command = root.disable_help_subcommand(true);
    command.build();
    let Some(dir) = &args.dir else {
        return print(&page(&command).map_err(|error| failed("the page", error))?);
    };
    std::fs::create_dir_all(dir)
        .and_then(|()| write(&command, dir))
        .map(|pages| note(&format!("{pages} pages in {}", dir.display())))
        .map_err(|error| failed(&dir.display().to_string(), error))
}

/// Writes the man pages of a command and its subcommands, and returns their count.
fn write(command: &Command, dir: &Path) -> io::Result<usize> {
    let name = Man::new(command.clone()).get_filename();
    std::fs::write(dir.join(name), page(command)?)?;
    command.get_subcommands().try_fold(1, |pages, below| Ok(pages + write(below, dir)?))
}

/// Renders one man page. Keeps the line breaks of examples, which the default rendering would drop.
fn page(command: &Command) -> io::Result<Vec<u8>> {
    let man = Man::new(command.clone()).manual("Quorate");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let (notes, examples) = after.split_once("Examples:\n").unwrap_or((&after, ""));
    let notes = notes.trim();
    if !notes.is_empty() {
        let mut roff = Roff::new();
        roff.control("PP", []);
        // roff starts a new output line for each indented input line.
        roff.text([roman(notes)]);
        roff.to_writer(&mut page)?;
    }
    if command.get_arguments().next().is_some() {
        man.render_options_section(&mut page)?;
    }
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    if !examples.is_empty() {
        section(&mut page, "EXAMPLES", examples)?;
    }
    Ok(page)
}

/// Appends a section of preformatted text.
fn section(page: &mut Vec<u8>, title: &str, text: &str) -> io::Result<()> {
    let mut roff = Roff::new();
    roff.control("SH", [title]);
    roff.control("nf", []);
    for line in text.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff.to_writer(page)
}
