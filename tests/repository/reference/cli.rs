//! Generates the reference page for commands, flags and environment variables.

use std::{collections::BTreeSet, process};

use clap::{Arg, Command, CommandFactory};
use ferry::internal::Cli;

use super::{assert_noted, in_workspace, keep_current, noted_table, table};

/// Appends the sections of `command` and its subcommands, and collects their variables.
fn describe(command: &Command, path: &[&str], page: &mut String, all: &mut BTreeSet<String>) {
    let about = command.get_long_about().or(command.get_about());
    let about = about.map(ToString::to_string).unwrap_or_default();
    *page += &format!("## `{}`\n\n{}\n\n", path.join(" "), sentence(&about));
    // The binary attaches the variables to the flags, so check their names against its help.
    let mut ferry = process::Command::new(env!("CARGO_BIN_EXE_ferry"));
    let help = ferry.args(&path[1..]).arg("--help").output();
    let help = String::from_utf8(help.expect("cargo built it").stdout).expect("help is text");
    let mut rows = Vec::new();
    for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
        if let Some(name) = variable(arg, path) {
            assert!(help.contains(&format!("{name}]")), "no {name} in {help}");
            all.insert(name);
        }
        rows.push(vec![usage(arg), default(arg), meaning(arg)]);
    }
    if !rows.is_empty() {
        *page += &table(&["argument", "default", "meaning"], rows);
        page.push('\n');
    }
    for below in command.get_subcommands() {
        describe(below, &[path, &[below.get_name()]].concat(), page, all);
    }
}

fn variable(arg: &Arg, path: &[&str]) -> Option<String> {
    if let Some(name) = arg.get_env() {
        return Some(name.display().to_string());
    }
    let name = format!("{}_{}", path.join("_"), arg.get_long()?);
    Some(name.to_uppercase().replace('-', "_"))
}

fn usage(arg: &Arg) -> String {
    let value = arg.get_value_names().and_then(<[_]>::first);
    let value = value.filter(|_| arg.get_action().takes_values());
    let flag = arg.get_long().map(|long| format!("--{long}"));
    let words: Vec<_> = flag
        .into_iter()
        .chain(value.map(ToString::to_string))
        .collect();
    let short = arg.get_short().map(|short| format!("`-{short}`, "));
    format!("{}`{}`", short.unwrap_or_default(), words.join(" "))
}

fn default(arg: &Arg) -> String {
    match arg.get_default_values() {
        [value, ..] => format!("`{}`", value.display()),
        [] if arg.is_required_set() => "required".into(),
        [] => String::new(),
    }
}

fn meaning(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut meaning = sentence(&help.map(ToString::to_string).unwrap_or_default());
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        meaning += &format!(" Alias: `--{alias}`.");
    }
    if arg.get_action().takes_values() {
        let mut bare = Vec::new();
        for value in arg.get_possible_values() {
            let name = format!("`{}`", value.get_name());
            match value.get_help() {
                Some(help) => meaning += &format!(" {name}: {}", sentence(&help.to_string())),
                None => bare.push(name),
            }
        }
        if !bare.is_empty() {
            meaning += &format!(" One of {}.", bare.join(", "));
        }
    }
    if let Some(name) = arg.get_env() {
        meaning += &format!(" Its variable is `{}`.", name.display());
    }
    if arg.is_global_set() {
        meaning += " Applies to all subcommands.";
    }
    meaning
}

/// `text` on one line, with a full stop.
fn sentence(text: &str) -> String {
    let words: Vec<_> = text.split_whitespace().collect();
    format!("{}.", words.join(" ").trim_end_matches('.'))
}

#[test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
fn the_cli_page_is_current() {
    let (mut page, mut of_flags) = (String::new(), BTreeSet::new());
    describe(&Cli::command(), &["ferry"], &mut page, &mut of_flags);
    let read = in_workspace(r#""((?:FERRY|TOKIO|LISTEN|OTEL)_[A-Z_]*[A-Z])""#);
    assert_noted("variables", read.difference(&of_flags));
    page += "## Other variables\n\n";
    page += &noted_table("variables", &["variable", "default", "meaning"]);
    keep_current("cli.md", &page);
}
