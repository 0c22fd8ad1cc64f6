//! The line editor of the shell, and its history file.

use std::path::PathBuf;

use rookery_client::Client;
use rustyline::{
    CompletionType, Config, Context, Helper,
    completion::Completer,
    error::ReadlineError,
    highlight::Highlighter,
    hint::Hinter,
    history::FileHistory,
    validate::{ValidationContext, ValidationResult, Validator},
};

use super::{completion::Names, syntax};
use crate::{CommandError, Result, contexts::Store, message};

const HISTORY_ENTRIES_MAX: usize = 1000;

pub(super) struct Editor {
    lines: rustyline::Editor<Names, FileHistory>,
    prompt: String,
    history_file: Option<PathBuf>,
}

impl Editor {
    pub(super) fn new(client: &Client, database: &str, has_history_file: bool) -> Result<Self> {
        let config = Config::builder()
            .max_history_size(HISTORY_ENTRIES_MAX)
            .map_err(failed)?
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .completion_show_all_if_ambiguous(true)
            .build();
        let mut lines =
            rustyline::Editor::<Names, FileHistory>::with_config(config).map_err(failed)?;
        lines.set_helper(Some(Names { client: client.clone(), database: database.to_owned() }));
        let mut editor = Self { lines, prompt: format!("{database}> "), history_file: None };
        if has_history_file && let Err(error) = editor.load_history() {
            message(&format!("warning: the history is not saved: {error}"));
        }
        Ok(editor)
    }

    fn load_history(&mut self) -> Result<()> {
        let path = Store::of_user()?.history_file()?;
        if path.exists() {
            self.lines.load_history(&path).map_err(failed)?;
        }
        self.history_file = Some(path);
        Ok(())
    }

    /// Returns the next input, or `None` after Ctrl-D. Ctrl-C discards what was typed.
    pub(super) fn read(&mut self) -> Result<Option<String>> {
        let input = match tokio::task::block_in_place(|| self.lines.readline(&self.prompt)) {
            Ok(input) => input,
            Err(ReadlineError::Interrupted) => String::new(),
            Err(ReadlineError::Eof) => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        self.lines.add_history_entry(input.as_str()).map_err(failed)?;
        // rustyline creates the file with mode 0600, and locks it against other shells.
        if let Some(path) = &self.history_file
            && let Err(error) = self.lines.append_history(path)
        {
            message(&format!("warning: the history is not saved: {}: {error}", path.display()));
            self.history_file = None;
        }
        Ok(Some(input))
    }
}

fn failed(error: ReadlineError) -> CommandError {
    CommandError::unexpected(format!("the line editor failed: {error}"))
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        // `Editor::read` has left the runtime, so this thread may block.
        Ok(tokio::runtime::Handle::current().block_on(self.completions(line, cursor)))
    }
}

impl Validator for Names {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match syntax::is_complete(context.input()) {
            true => ValidationResult::Valid(None),
            false => ValidationResult::Incomplete,
        })
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}

impl Helper for Names {}
