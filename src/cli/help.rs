//! Adds an example to the end of each subcommand's `--help`.

use clap::Command;

/// The example command lines. A command's help shows the first one that invokes that command or one
/// of its subcommands.
const EXAMPLES: &[&str] = &[
    "ferry proxy --policy policy.yaml",
    "ferry init --upstream http://127.0.0.1:50051 --write",
    "ferry record --policy policy.yaml --samples samples.jsonl",
    "ferry verify --allow-writes --write",
    "ferry probe --admin 127.0.0.1:9901",
    "ferry check --strict policy.yaml",
    "ferry bench call shop.Orders/Place --data @order.json --compare 127.0.0.1:50051",
    "ferry bench create-session --count 10000",
    "ferry example --listen 127.0.0.1:50051",
    "ferry completions bash",
    "ferry man verify",
    "ferry node --config node1.yaml",
    "ferry cluster status --node 127.0.0.1:1331",
    "ferry cluster check --node 127.0.0.1:1331",
    "ferry cluster add 127.0.0.1:1334",
    "ferry cluster promote 4",
    "ferry cluster remove 4",
    "ferry cluster transfer 2",
    "ferry snapshot save --admin 127.0.0.1:9901 --to monday.backup",
    "ferry snapshot restore --from monday.backup --data-dir restored-data",
    "ferry snapshot check monday.backup",
    "ferry demo --duration 4s",
];

/// Gives each subcommand of `ferry` its example.
pub(super) fn with_examples(ferry: Command) -> Command {
    below(ferry, "ferry ")
}

fn below(parent: Command, prefix: &str) -> Command {
    parent.mut_subcommands(|mut command| {
        let prefix = format!("{prefix}{} ", command.get_name());
        if let Some(example) = EXAMPLES.iter().find(|example| example.starts_with(&prefix)) {
            command = command.after_help(format!("Example:\n  {example}"));
        }
        below(command, &prefix)
    })
}

#[cfg(all(test, feature = "store"))]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_valid_example() {
        let ferry = crate::cli::command();
        let mut commands = vec![&ferry];
        while let Some(command) = commands.pop() {
            assert!(command.get_after_help().is_some(), "{command}");
            commands.extend(command.get_subcommands());
        }
        for example in EXAMPLES {
            ferry
                .clone()
                .try_get_matches_from(example.split(' '))
                .expect(example);
        }
    }
}
