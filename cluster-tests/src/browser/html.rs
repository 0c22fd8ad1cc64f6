//! Reads the visible content of a page without a browser.

use scraper::{ElementRef, Selector};

/// The visible content of a page.
#[derive(Debug, Default)]
pub struct Html {
    /// Text of `<title>`.
    pub title: String,
    /// Text of the first `<h1>`.
    pub heading: String,
    /// Text of `<main>`, without the layout around it, with white space collapsed.
    pub text: String,
    /// Buttons, links styled as buttons, and clearance choices, in document order.
    pub controls: Vec<Control>,
}

/// A button, a link styled as a button, or a choice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Control {
    /// Label, followed by the name of the table row if the control is in a table.
    pub label: String,
    /// Reason why the control is disabled, or `None` if it is enabled.
    pub why_not: Option<String>,
}

impl Html {
    /// Parses a page.
    ///
    /// # Panics
    /// Does not panic in practice, because the selectors are valid constants.
    #[must_use]
    pub fn read(text: &str) -> Self {
        let document = scraper::Html::parse_document(text);
        let first = |css: &str| document.select(&selector(css)).next();
        let main = first("main");
        let controls = main.map(controls).unwrap_or_default();
        Self {
            title: first("title").map(words).unwrap_or_default(),
            heading: first("h1").map(words).unwrap_or_default(),
            text: main.map(words).unwrap_or_default(),
            controls,
        }
    }
}

/// Returns the number of elements that match a CSS selector.
///
/// # Panics
/// `css` is not a valid selector.
#[must_use]
pub fn count(text: &str, css: &str) -> usize {
    scraper::Html::parse_document(text).select(&selector(css)).count()
}

/// Returns an attribute of the first element that matches a CSS selector.
///
/// # Panics
/// `css` is not a valid selector.
#[must_use]
pub fn attribute(text: &str, css: &str, name: &str) -> Option<String> {
    let document = scraper::Html::parse_document(text);
    let found = document.select(&selector(css)).next()?;
    found.attr(name).map(str::to_owned)
}

#[allow(clippy::expect_used)] // All selectors are constants in tests.
fn selector(css: &str) -> Selector {
    Selector::parse(css).expect("a CSS selector")
}

fn controls(main: ElementRef<'_>) -> Vec<Control> {
    // The sort buttons of a table depend on its data.
    let all = selector("button:not([name=sort]), a.button, input[type=radio][name=clearance]");
    main.select(&all).filter(|it| it.attr("hidden").is_none()).map(control).collect()
}

fn control(it: ElementRef<'_>) -> Control {
    let label = match it.value().name() {
        "input" => format!("({})", it.attr("value").unwrap_or_default()),
        _ => it.attr("aria-label").map_or_else(|| shown_words(it), str::to_owned),
    };
    let row = it.ancestors().filter_map(ElementRef::wrap).find(|it| it.value().name() == "tr");
    let label = match row.and_then(row_name) {
        Some(row) => format!("{label} {row}"),
        None => label,
    };
    let why = || match it.value().name() {
        "input" => choice_hint(it),
        _ => it.attr("title").unwrap_or_default().to_owned(),
    };
    let why_not = it.attr("disabled").map(|_| why());
    Control { label, why_not }
}

/// Returns the hint text next to a choice.
fn choice_hint(it: ElementRef<'_>) -> String {
    let beside = it.parent().and_then(ElementRef::wrap);
    let hint = beside.and_then(|beside| beside.select(&selector(".hint")).next().map(words));
    // The hint starts with a description of the option. Extract only the last sentence, which says why the option is
    // disabled.
    hint.and_then(|hint| hint.find("Needs ").map(|at| hint[at..].to_owned())).unwrap_or_default()
}

/// Returns the name of a table row: the first text in its header, without the badges next to it.
fn row_name(row: ElementRef<'_>) -> Option<String> {
    let header = row.select(&selector("th[scope=row]")).next()?;
    header.text().map(str::trim).find(|text| !text.is_empty()).map(str::to_owned)
}

/// Returns the visible text of a control. The hidden part, which is for screen readers, repeats why the control is
/// disabled.
fn shown_words(it: ElementRef<'_>) -> String {
    let all = words(it);
    let hidden = it.select(&selector(".hidden")).next().map(words).unwrap_or_default();
    all.strip_suffix(&hidden).unwrap_or(&all).trim_end().to_owned()
}

fn words(it: ElementRef<'_>) -> String {
    let text: Vec<&str> = it.text().flat_map(str::split_whitespace).collect();
    text.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracted_text_matches_the_displayed_page() {
        let page = Html::read(
            "<!doctype html><title>A · B</title><nav><button>Not this</button></nav>\
             <main><h1>Head <b>line</b></h1><a class=button href=/x>Go</a><a href=/y>Text</a>\
             <table><tr><th scope=row><a>n1</a> <span>leader</span></th><td>\
             <button disabled title='Needs more; you have less.'>Remove<span class=hidden>: Needs more</span></button></td></tr></table>\
             <button hidden>copy</button><div class=choice><input type=radio name=clearance value=big disabled>\
             <span class=hint>All of it. Needs more.</span></div></main>",
        );
        let labels: Vec<_> =
            page.controls.iter().map(|it| (it.label.as_str(), it.why_not.as_deref())).collect();
        assert_eq!(
            labels,
            [
                ("Go", None),
                ("Remove n1", Some("Needs more; you have less.")),
                ("(big)", Some("Needs more."))
            ]
        );
        assert_eq!((page.title.as_str(), page.heading.as_str()), ("A · B", "Head line"));
        assert!(page.text.starts_with("Head line Go Text n1 leader"), "{}", page.text);
        assert_eq!(count("<p class=a></p><p></p>", "p.a"), 1);
        assert_eq!(attribute("<a id=d href='data:x'>", "#d", "href").as_deref(), Some("data:x"));
    }
}
