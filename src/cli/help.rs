//! Lists the commands under headings, which clap only has for options.

use clap::Subcommand;
use clap::builder::Styles;

/// The layout of `rhumb --help`.
pub fn template() -> String {
    let all = super::Command::augment_subcommands(clap::Command::new("rhumb"));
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
    format!("{text}\n{header}Options:{header:#}\n{{options}}")
}

/// In the order in which a newcomer needs them.
const HEADINGS: &[(&str, &[&str])] = &[
    ("Sandbox", &["up", "down", "sandbox"]),
    ("Tenants and usage", &["tenant", "key", "issuer", "guard", "cache", "batch", "store", "usage"]),
    (
        "Models and capacity",
        &["model", "adapter", "suspension", "deployment", "node", "region", "capacity", "headroom", "plan"],
    ),
    ("Versions", &["rollout", "split", "freeze", "unfreeze"]),
    ("Global name", &["domain", "tls", "dnssec", "geo"]),
    ("Resources as files", &["get", "apply"]),
    (
        "Diagnostics",
        &["status", "console", "top", "doctor", "history", "logs", "route", "request", "load", "drill"],
    ),
    ("Hosts", &["init", "invite", "join", "leave", "host", "upgrade", "requirements"]),
    ("Control plane", &["member", "cluster", "backup", "restore"]),
    ("Access", &["login", "operator", "token", "api-token", "approval", "audit", "certificate"]),
    ("Roles", &["edge", "control-plane", "region-agent", "dns", "engine", "config", "check"]),
    ("Shell", &["completion"]),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;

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
        assert!(help.contains("\nSandbox:\n  up  "), "{help}");
        assert_eq!(help.lines().find(|line| line.len() > 80), None, "move details to a second paragraph");
    }
}
