//! Lists the commands under headings, which clap only has for options.

use clap::builder::Styles;

/// The layout of `rhumb --help`.
pub fn template() -> String {
    let all = super::Cli::listed();
    let width = all.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let styles = Styles::default();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in HEADINGS {
        text += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| all.find_subcommand(name)) {
            let (name, summary) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
            text += &format!("  {literal}{name:width$}{literal:#}  {summary}\n");
        }
    }
    text += &format!("\n{header}Examples:{header:#}\n");
    text.extend(EXAMPLES.iter().map(|line| format!("  {line}\n")));
    format!("{text}\n{header}Options:{header:#}\n{{options}}")
}

/// By what the reader is doing, in the order in which a newcomer does it.
const HEADINGS: &[(&str, &[&str])] = &[
    ("Try it on this machine", &["up", "down", "sandbox"]),
    ("Serve models", &["node", "model", "deployment", "rollout", "region"]),
    ("Serve customers", &["tenant", "key", "usage", "guard", "issuer", "tool", "batch", "store"]),
    ("Train on your traffic", &["transcript", "job"]),
    ("Find out what is wrong", &["status", "doctor", "history", "request", "logs", "console", "drill"]),
    ("Work with files", &["get", "apply", "import", "completion"]),
    ("Run a cluster", &["init", "join", "login", "host", "cluster", "domain", "access", "run"]),
];

/// They show what all commands have in common: the name comes first, flags are whole words, and times have units.
const EXAMPLES: [&str; 7] = [
    "rhumb node add http://10.0.0.7:8000 --region us-east",
    "rhumb deployment set qwen --regions us-east,eu-west --min 1 --max 8",
    "rhumb guard create private --mask secrets --pattern 'project-[0-9]+'",
    "rhumb tenant set acme --requests-per-minute 600 --guards private",
    "rhumb key create --tenant acme --expires-in 90d",
    "rhumb request list --tenant acme --since 1h --json",
    "rhumb cluster backup --to rhumb.age --passphrase-file passphrase.txt",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;

    #[test]
    fn the_examples_are_valid() {
        for line in EXAMPLES {
            Cli::listed().try_get_matches_from(line.split(' ')).unwrap();
        }
    }

    #[test]
    fn every_command_is_under_one_heading_and_fits_on_a_line() {
        let mut cli = Cli::command();
        let mut listed: Vec<&str> = HEADINGS.iter().flat_map(|(_, names)| *names).copied().collect();
        let mut all: Vec<&str> =
            cli.get_subcommands().filter(|it| !it.is_hide_set()).map(clap::Command::get_name).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all, "add the command to HEADINGS");
        let help = cli.render_help().to_string();
        assert!(help.contains("\nTry it on this machine:\n  up  "), "{help}");
        assert_eq!(help.lines().find(|line| line.len() > 80), None, "move details to a second paragraph");
    }
}
