//! The help of the program, which lists the commands by subject.

/// The headings, and the names of their commands. A test fails if a command is missing.
const SUBJECTS: &[(&str, &str)] = &[
    ("Getting started", "dev context whoami completion licence"),
    ("Data", "shell doc index attachment counter value subscription conflict"),
    ("Databases", "db revisions expiration operation client-config"),
    ("Backups and tasks", "backup task connstr"),
    ("Security", "cert second-factor keys audit"),
    ("Nodes and cluster", "init config start bootstrap join cluster console"),
    ("Monitoring", "health metrics logs traffic debug snmp bench"),
    ("Recovery", "admin recovery-export recover"),
];

/// Replaces the list of commands in the help, because clap has only one heading for them.
pub(super) fn by_subject(program: clap::Command) -> clap::Command {
    let (header, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    let width = program.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or_default();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (subject, names) in SUBJECTS {
        template.push_str(&format!("\n{header}{subject}:{header:#}\n"));
        for command in names.split(' ').filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            // These lines are not wrapped, so the exit codes are left to the help of the command.
            let about = about.split(" (exits ").next().unwrap_or_default();
            let name = command.get_name();
            template.push_str(&format!("  {literal}{name:width$}{literal:#}  {about}\n"));
        }
    }
    template.push_str(&format!("\n{header}Options:{header:#}\n{{options}}"));
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn help_lists_every_command_under_one_subject() {
        let help = by_subject(Cli::command()).render_help().to_string();
        let (commands, options) = help.split_once("\nOptions:\n").unwrap();
        for command in Cli::command().get_subcommands() {
            let line = format!("\n  {} ", command.get_name());
            assert_eq!(commands.matches(&line).count(), 1, "{line}: {help}");
        }
        assert!(
            commands.contains("\nSecurity:\n  cert ") && options.contains("--context"),
            "{help}"
        );
    }
}
