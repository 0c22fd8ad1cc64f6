//! Finds words that do not belong on a page: command-line flags and the IDs of authorization rules.

/// Elements with commands to copy, or with what a user entered.
const VERBATIM: [(&str, &str); 2] = [("<pre", "</pre>"), ("<textarea", "</textarea>")];

/// Returns the first flag or rule ID in the markup of the page at `url`.
pub(super) fn internal_word(url: &str, markup: &str) -> Option<String> {
    if url.contains("/studio/logs") {
        return None; // These pages quote the log, which is written for the command line.
    }
    let is_verbatim = |at: usize| {
        let before = &markup[..at];
        VERBATIM.iter().any(|(open, close)| before.rfind(*open) > before.rfind(*close))
    };
    let candidates =
        ["--", "B1.", "B2.", "B3."].into_iter().flat_map(|it| markup.match_indices(it));
    for (at, prefix) in candidates {
        let rest = &markup[at + prefix.len()..];
        let is_in_word = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_');
        let word = rest.split(|it: char| !is_in_word(it)).next().unwrap_or_default();
        // Random tokens may begin with two hyphens too.
        let is_flag =
            word.len() > 1 && word.bytes().all(|it| it.is_ascii_lowercase() || it == b'-');
        let is_internal = if prefix == "--" { is_flag } else { !word.is_empty() };
        if is_internal && markup[..at].ends_with([' ', '(', '>', '`', '“']) && !is_verbatim(at) {
            return Some(format!("{prefix}{word}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_rule_ids_are_found_outside_of_commands() {
        for (markup, expected) in [
            ("<p>Correct it, or use --skip-invalid.</p>", Some("--skip-invalid")),
            ("<button title=\"Needs more (rule B1.16a).\">", Some("B1.16a")),
            ("<pre>rookery start --config x</pre><td>B3.own</td>", Some("B3.own")),
            ("<pre>rookery start --config x</pre>", None),
            ("<code>-----BEGIN</code> <code>--x7Qa</code> a--b -- AB1.2", None),
        ] {
            assert_eq!(internal_word("/studio", markup).as_deref(), expected, "{markup}");
        }
    }
}
