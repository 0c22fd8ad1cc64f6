//! `rookery shell`: a prompt for the queries and document commands of one database.

mod completion;
mod editor;
mod syntax;

use std::{
    io::IsTerminal as _,
    time::{Duration, Instant},
};

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, ValueEnum as _};
use rookery_client::{Client, Query, proto::database::v1 as proto};
use tokio::signal::unix::{SignalKind, signal};

use self::editor::Editor;
use super::{CommandError, Format, Result, Session, db, doc, message, output::count};

/// Rows that a query prints before it waits for `more`.
const PAGE_ROWS: u32 = 50;
/// How long a query runs before the shell says how to cancel it.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// The first word of each statement, what follows it, and its purpose.
const STATEMENTS: &[(&str, &str, &str)] = &[
    ("from", "COLLECTION …;", "Run a query; end it with ; or an empty line"),
    ("explain", "from …;", "Run a query, and show its plan and cost"),
    ("more", "", "Show the next rows of the last query"),
    ("collections", "", "List the collections"),
    ("get", "ID…", "Show documents"),
    ("put", "ID JSON", "Store a document"),
    ("patch", "ID JSON", "Change part of a document"),
    ("delete", "ID", "Delete a document"),
    ("list", "", "List documents by ID"),
    ("revisions", "ID", "List the versions of a document"),
    ("diff", "ID OLD NEW", "Compare two versions, given by their etags"),
    ("revert", "ID ETAG", "Restore an old version"),
    ("format", "NAME", "Print table, wide, json, jsonl, yaml or name"),
    ("help", "", "Show this list"),
    ("exit", "", "Leave the shell, like Ctrl-D"),
];

const KEYS: &str = "Document commands have the options of `rookery doc`; try `put --help`.
Tab completes collections and fields, Ctrl-R searches the history, and Ctrl-C cancels.
Input that starts with a space is not saved in the history.";

/// Arguments for `rookery shell`.
#[derive(Debug, Args)]
pub(super) struct Shell {
    /// Database name
    database: String,
    /// Neither read nor write the history file
    #[arg(long, env = "ROOKERY_NO_HISTORY", value_parser = clap::builder::FalseyValueParser::new())]
    no_history: bool,
}

/// A `rookery doc` command. It lacks the global options, because a statement cannot change the connection.
#[derive(Debug, Parser)]
#[command(name = "shell", no_binary_name = true)]
struct DocumentCommand {
    #[command(subcommand)]
    verb: doc::Verb,
}

impl Shell {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        if !std::io::stdin().is_terminal() || !std::io::stdout().is_terminal() {
            return Err(CommandError::usage("the shell requires a terminal")
                .hint("In scripts, use: rookery doc query"));
        }
        if session.global.request_id.is_some() {
            return Err(CommandError::usage(
                "--request-id identifies one change, so it does not apply to the shell",
            ));
        }
        let client = session.client()?;
        client.get_database(proto::GetDatabaseRequest { name: self.database.clone() }).await?;
        session.shared_client = Some(client.clone());
        let mut editor = Editor::new(&client, &self.database, !self.no_history)?;
        message("End a query with ; or an empty line. Type `help` for the commands.");
        let mut state = State { session, client, database: self.database, unfinished: None };
        while let Some(input) = editor.read()? {
            for statement in syntax::statements(&input) {
                if matches!(statement.to_ascii_lowercase().as_str(), "exit" | "quit") {
                    return Ok(());
                }
                if let Err(error) = state.run_until_interrupted(statement).await {
                    message(&error.render(Format::Table));
                    // Pasted statements may depend on the one that failed.
                    break;
                }
            }
        }
        Ok(())
    }
}

struct State<'a> {
    session: &'a mut Session,
    client: Client,
    database: String,
    /// The last query and its text, if it has more rows.
    unfinished: Option<(Query, String)>,
}

impl State<'_> {
    async fn run_until_interrupted(&mut self, statement: &str) -> Result<()> {
        let mut interrupt = signal(SignalKind::interrupt())
            .map_err(|e| CommandError::unexpected(format!("cannot listen for Ctrl-C: {e}")))?;
        let word = syntax::first_word(statement);
        let can_write = matches!(word.as_str(), "put" | "patch" | "delete" | "revert");
        let interrupted = async {
            if !can_write {
                if tokio::time::timeout(NOTICE_DELAY, interrupt.recv()).await.is_ok() {
                    return;
                }
                message("Still running. Ctrl-C cancels.");
            }
            interrupt.recv().await;
        };
        tokio::select! {
            // A command that follows an operation reports Ctrl-C itself, with the ID of the operation.
            biased;
            result = self.run(&word, statement) => result,
            () = interrupted => Err(match can_write {
                true => CommandError::cancelled().hint("The change may have been applied, or may still be running."),
                false => CommandError::cancelled(),
            }),
        }
    }

    async fn run(&mut self, word: &str, statement: &str) -> Result<()> {
        let (start, rest) = (Instant::now(), statement[word.len()..].trim());
        let terminal = rustix::termios::tcgetwinsize(std::io::stdout()).ok();
        self.session.out.width = terminal.map(|it| usize::from(it.ws_col)).filter(|it| *it > 0);
        match word {
            "from" => {
                let query = self.client.query(&self.database, statement).page_size(PAGE_ROWS);
                self.unfinished = Some((query, statement.to_owned()));
                return self.print_rows().await;
            }
            "more" => return self.print_rows().await,
            "help" => return self.session.out.line(&help()),
            "format" => {
                let unknown =
                    |_| CommandError::usage("expected table, wide, json, jsonl, yaml or name");
                self.session.out.format = Format::from_str(rest, true).map_err(unknown)?;
                return Ok(());
            }
            "explain" => {
                let query = self.client.query(&self.database, rest);
                doc::explain(&mut self.session.out, query, rest).await?;
            }
            "collections" => {
                let name = self.database.clone();
                let request = proto::GetDatabaseStatisticsRequest { name, ..Default::default() };
                db::collections(self.session, request).await?;
            }
            _ => match parse(word, &self.database, rest)? {
                Parsed::Verb(verb) => verb.run(self.session).await?,
                Parsed::Help(text) => return self.session.out.line(text.trim_end()),
            },
        }
        message(&format!("Done in {}", elapsed(start)));
        Ok(())
    }

    /// Prints the next page of the last query.
    async fn print_rows(&mut self) -> Result<()> {
        let start = Instant::now();
        let Some((query, text)) = &mut self.unfinished else {
            return Err(CommandError::usage("there are no more rows; run a query first"));
        };
        let (rows, has_more) = doc::print_next_page(&mut self.session.out, query, text).await?;
        let next_step = if has_more { ". Type `more` for the next rows." } else { "" };
        message(&format!("{} in {}{next_step}", count(rows, "row"), elapsed(start)));
        if !has_more {
            self.unfinished = None;
        }
        Ok(())
    }
}

enum Parsed {
    Verb(Box<doc::Verb>),
    Help(String),
}

/// Parses a document command, with the database as its first argument.
fn parse(word: &str, database: &str, rest: &str) -> Result<Parsed> {
    let program = DocumentCommand::command();
    let known =
        STATEMENTS.iter().find(|it| it.0 == word && program.find_subcommand(word).is_some());
    let Some((name, arguments, _)) = known else {
        return Err(CommandError::usage("unknown command; a query starts with `from`")
            .hint("Type `help` for the commands."));
    };
    let program = program.mut_subcommand(*name, |command| {
        command.override_usage(format!("{name} [OPTIONS] {arguments}")).mut_args(|argument| {
            let is_implied = argument.get_id() == "database";
            argument.hide(is_implied)
        })
    });
    let words = [word, database].map(str::to_owned).into_iter().chain(syntax::words(rest)?);
    let matches = program.try_get_matches_from(words);
    match matches.and_then(|matches| DocumentCommand::from_arg_matches(&matches)) {
        // Ctrl-C could not end the wait for standard input.
        Ok(command) if command.verb.reads_json_from_stdin() => Err(CommandError::usage(
            "the JSON is missing; write it after the ID, or name a file with --file",
        )),
        Ok(command) => Ok(Parsed::Verb(Box::new(command.verb))),
        Err(error) if error.use_stderr() => {
            Err(CommandError::usage(error.to_string().trim_start_matches("error: ").trim_end()))
        }
        Err(help) => Ok(Parsed::Help(help.to_string())),
    }
}

fn help() -> String {
    let lines = STATEMENTS.iter().map(|(word, arguments, purpose)| {
        format!("  {:20}{purpose}", format!("{word} {arguments}"))
    });
    format!("{}\n\n{KEYS}", lines.collect::<Vec<_>>().join("\n"))
}

fn elapsed(start: Instant) -> String {
    let elapsed = start.elapsed();
    if elapsed < Duration::from_secs(1) {
        return format!("{} ms", elapsed.as_millis());
    }
    format!("{:.1} s", elapsed.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_commands_use_neither_standard_input_nor_another_connection() {
        let check = |word: &str, rest: &str, expected: &str| {
            let outcome = match parse(word, "shop", rest) {
                Ok(Parsed::Verb(verb)) => format!("{verb:?}"),
                Ok(Parsed::Help(text)) => text,
                Err(error) => error.to_string(),
            };
            assert!(outcome.contains(expected), "{word} {rest}: {outcome}");
        };
        check("get", "a/1", r#"database: "shop", id: "a/1""#);
        check("put", "a/1 [1, 2] --collection A", r#"json: Some("[1, 2]")"#);
        check("put", "--help", "Usage: put [OPTIONS] ID JSON");
        check("put", "a/1", "the JSON is missing");
        check("patch", "a/1 --file -", "the JSON is missing");
        check("delete", "a/1 --context other", "unexpected argument");
        check("bulk", "--file -", "unknown command");
    }
}
