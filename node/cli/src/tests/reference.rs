//! Generates `docs/reference/commands.md` from the command tree.

use clap::{Arg, Command};
use rookery_base::markdown;

use crate::examples;

#[test]
fn reference_of_commands_is_current() {
    let mut page = markdown::page("Commands", "the help texts in node/cli/src");
    for (path, command) in super::commands() {
        if !command.is_hide_set() {
            page += &describe(&path, command);
        }
    }
    expect_test::expect_file!["../../../../docs/reference/commands.md"].assert_eq(&page);
}

fn describe(path: &str, mut command: Command) -> String {
    let is_program = path == "rookery";
    let level = if path.split(' ').count() > 2 { "###" } else { "##" };
    let mut text = format!("\n{level} {path}\n");
    let about = command.get_long_about().or(command.get_about());
    for paragraph in about.map(ToString::to_string).unwrap_or_default().split("\n\n") {
        text += &format!("\n{}\n", markdown::line(paragraph));
    }
    text += &format!("\n```text\n{}\n```\n", command.render_usage());

    let arguments = command.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "help");
    let rows: String =
        arguments.filter(|it| is_program || !it.is_global_set()).map(argument_row).collect();
    if is_program {
        text +=
            "\nEvery command takes these options, except `--version`. `--help` prints its help.\n";
    }
    if !rows.is_empty() {
        text += &markdown::table(&["argument", "meaning"]);
        text += &rows;
    }

    if command.has_subcommands() {
        text += &markdown::table(&["command", "purpose"]);
    } else if let Some(example) = examples::of(path) {
        text += &format!("\nExample:\n\n```sh\n{example}\n```\n");
    }
    for below in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        let name = below.get_name();
        if name != "help" {
            let link = format!("[`{name}`](#{}-{name})", path.replace(' ', "-"));
            let about = below.get_about().map(ToString::to_string).unwrap_or_default();
            text += &markdown::row(&[&link, &markdown::line(&about)]);
        }
    }
    text
}

fn argument_row(argument: &Arg) -> String {
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    let short = short.map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let help = argument.get_long_help().or(argument.get_help());
    let mut lines = vec![help.map(ToString::to_string).unwrap_or_default()];
    if argument.get_action().takes_values() {
        for value in argument.get_possible_values().iter().filter(|it| !it.is_hide_set()) {
            let help = value.get_help().map(|help| format!(": {help}")).unwrap_or_default();
            lines.push(format!("• `{}`{help}", value.get_name()));
        }
        let defaults = argument.get_default_values().iter();
        for default in defaults.filter(|_| !argument.is_hide_default_value_set()) {
            lines.push(format!("Default: `{}`", default.to_string_lossy()));
        }
    }
    if let Some(variable) = argument.get_env() {
        lines.push(format!("Environment variable: `{}`", variable.to_string_lossy()));
    }
    let lines = lines.iter().flat_map(|text| text.lines()).filter(|line| !line.is_empty());
    let meaning = lines.map(markdown::line).collect::<Vec<_>>().join("<br>");
    markdown::row(&[&format!("{short}`{argument}`"), &meaning])
}
