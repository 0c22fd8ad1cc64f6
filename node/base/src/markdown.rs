//! Markdown for the references in `docs/reference`, which tests generate from the code.

/// Returns the beginning of a page: its title, and a note for contributors that names its source.
#[must_use]
pub fn page(title: &str, source: &str) -> String {
    format!("# {title}\n\n<!-- Generated from {source}. Rewrite with UPDATE_EXPECT=1. -->\n")
}

/// Converts text to one line of Markdown. Only its code spans keep a special meaning.
#[must_use]
pub fn line(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for prose in parts.iter_mut().step_by(2) {
        // mdBook would print the two hyphens of an option as a dash.
        for special in ["\\", "<", "*", "[", "--"] {
            *prose = prose.replace(special, &format!("\\{special}"));
        }
    }
    parts.join("`")
}

/// Returns the head of a table, after an empty line.
#[must_use]
pub fn table(columns: &[&str]) -> String {
    format!("\n{}{}|\n", row(columns), "| --- ".repeat(columns.len()))
}

/// Returns a row of a table. Each cell is one line of Markdown.
#[must_use]
pub fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_escaped_outside_code_spans() {
        let text = line(" Use --to <a> or\n `--to <a>`, [*] \\n\n");
        assert_eq!(text, r"Use \--to \<a> or `--to <a>`, \[\*] \\n");
    }

    #[test]
    fn bars_do_not_end_a_cell() {
        assert_eq!(table(&["`a|b`", "c"]), "\n| `a\\|b` | c |\n| --- | --- |\n");
    }
}
