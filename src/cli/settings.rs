//! Gives flags their environment variables, and builds the output of `--print-config`. A flag's
//! value comes from the command line, else from the environment, else from its default.
//!
//! Every flag has a variable, whose name is derived so that none can be forgotten:
//! `ferry proxy --policy` has `FERRY_PROXY_POLICY`. The name includes the command because
//! Kubernetes sets variables such as `FERRY_PORT` in containers if a service is called ferry. Help
//! texts and manual pages never show the variables' values.

use std::{ffi::OsString, path::Path};

use clap::{Arg, ArgMatches, Command, builder::Resettable, parser::ValueSource};
use ferry_policy as policy;
use ferry_policy::Faults;

/// A flag with its value and the source of that value.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    flag: String,
    value: Option<String>,
    from: String,
    is_chosen: bool,
}

impl Setting {
    /// Returns whether the flag was set on the command line or in the environment.
    #[cfg_attr(not(feature = "store"), expect(dead_code))]
    pub(super) const fn is_chosen(&self) -> bool {
        self.is_chosen
    }
}

impl std::fmt::Display for Setting {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.value.as_deref().unwrap_or("-");
        write!(out, "--{} {value} ({})", self.flag, self.from)
    }
}

/// Gives each flag of `command` and its subcommands an environment variable, unless the flag
/// already has one.
pub(super) fn with_variables(command: Command) -> Command {
    below(command, "FERRY")
}

fn below(command: Command, prefix: &str) -> Command {
    let command = command.mut_args(|arg| {
        let name = arg.get_long().map(|long| variable(prefix, long));
        match name {
            Some(name) if arg.get_env().is_none() => arg.env(name).hide_env_values(true),
            _ => arg.hide_env_values(true),
        }
    });
    let names = command.get_subcommands().map(Command::get_name);
    let names: Vec<_> = names.map(str::to_owned).collect();
    names.into_iter().fold(command, |command, name| {
        let prefix = variable(prefix, &name);
        command.mut_subcommand(name, |command| below(command, &prefix))
    })
}

/// Disables the environment variable of each flag that conflicts with a flag given in `args`. The
/// command line takes precedence, but clap would reject the combination.
pub(super) fn prefer_flags_to_env(
    command: Command,
    args: impl Iterator<Item = OsString>,
) -> Command {
    // Ignore errors in this first parse; the real parse reports them.
    let read = command
        .clone()
        .ignore_errors(true)
        .try_get_matches_from(args);
    match read {
        Ok(matches) => without_contradicted(command, &matches),
        Err(_) => command,
    }
}

fn without_contradicted(command: Command, matches: &ArgMatches) -> Command {
    if let Some((name, matches)) = matches.subcommand() {
        return command.mut_subcommand(name, |command| without_contradicted(command, matches));
    }
    let of = |source: ValueSource| {
        let of = move |arg: &&Arg| matches.value_source(arg.get_id().as_str()) == Some(source);
        command.get_arguments().filter(of)
    };
    let excludes = |one: &Arg, other: &Arg| {
        let excluded = command.get_arg_conflicts_with(one);
        excluded.iter().any(|arg| arg.get_id() == other.get_id())
    };
    let contradicted = of(ValueSource::EnvVariable).filter(|own| {
        let mut typed = of(ValueSource::CommandLine);
        typed.any(|typed| excludes(typed, own) || excludes(own, typed))
    });
    let contradicted: Vec<_> = contradicted.map(|arg| arg.get_id().clone()).collect();
    // Avoid `mut_arg`, which would move the flag to the end of the list.
    command.mut_args(|arg| match contradicted.contains(arg.get_id()) {
        true => arg.env(Resettable::Reset),
        false => arg,
    })
}

fn variable(prefix: &str, name: &str) -> String {
    let name = name.to_ascii_uppercase().replace('-', "_");
    format!("{prefix}_{name}")
}

/// Returns the flags of `command` with their values from `matches`, in the order of the command's
/// help.
pub(super) fn settings(command: &Command, matches: &ArgMatches) -> Vec<Setting> {
    let flags = command.get_arguments().filter_map(|arg| {
        let flag = arg.get_long()?.to_owned();
        let id = arg.get_id().as_str();
        let raw = matches.get_raw(id);
        let value = raw.map(|raw| {
            let parts = raw.map(|part| part.to_string_lossy());
            parts.collect::<Vec<_>>().join(",")
        });
        let variable = arg.get_env().unwrap_or_default().to_string_lossy();
        let source = matches.value_source(id);
        let is_chosen = matches!(
            source,
            Some(ValueSource::CommandLine | ValueSource::EnvVariable)
        );
        let from = match source {
            Some(ValueSource::CommandLine) => "command line".to_owned(),
            Some(ValueSource::EnvVariable) => format!("environment, {variable}"),
            Some(_) => "default".to_owned(),
            None if variable.is_empty() => "not set: its variable contradicts a flag".to_owned(),
            None => format!("not set, and neither is {variable}"),
        };
        Some(Setting {
            flag,
            value,
            from,
            is_chosen,
        })
    });
    flags.collect()
}

/// Returns the output of `--print-config`. It lists the flags with their sources, the keys that
/// `file` sets with their line numbers, and `in_force`, the resulting settings. A secret appears
/// only as the name of its file.
///
/// # Errors
/// Fails if `file` can no longer be read.
pub(super) fn effective(
    settings: &[Setting],
    file: Option<&Path>,
    in_force: &str,
) -> Result<String, Faults> {
    let settings: String = settings.iter().map(|one| format!("  {one}\n")).collect();
    let set = match file {
        None => String::new(),
        Some(path) => {
            let keys = policy::set_keys(path)?;
            let keys: String = keys.iter().map(|key| format!("  {key}\n")).collect();
            format!(
                "set in {}, with defaults for everything else:\n{keys}",
                path.display()
            )
        }
    };
    Ok(format!(
        "flags (these override their environment variables, and both override the \
         file):\n{settings}{set}in force:\n{in_force}"
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn variables(command: &Command, into: &mut Vec<String>) {
        for arg in command
            .get_arguments()
            .filter(|arg| arg.get_long().is_some())
        {
            let name = arg
                .get_env()
                .unwrap_or_else(|| panic!("{arg} has no variable"));
            into.push(name.to_string_lossy().into_owned());
        }
        for command in command.get_subcommands() {
            variables(command, into);
        }
    }

    #[test]
    #[cfg_attr(not(feature = "store"), ignore = "needs the store")]
    fn every_flag_of_every_command_has_a_variable_of_its_own() {
        let mut names = Vec::new();
        variables(&crate::cli::command(), &mut names);
        assert!(names.iter().all(|name| name.starts_with("FERRY_")));
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        for name in ["FERRY_PROXY_POLICY", "FERRY_NODE_DATA_DIR", "FERRY_NODE"] {
            assert!(names.iter().any(|known| known == name), "{name}: {names:?}");
        }
    }
}
