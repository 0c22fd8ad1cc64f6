//! The test documents: Northwind, and generated ones with mixed types and edge cases.

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};

use super::{json::Json, tree::join};
use crate::machine;

/// The main collection of generated documents.
pub(super) const MIXED: &str = "Mixed";
/// A small collection in which one document has too many values for an index.
pub(super) const LARGE: &str = "Large";

const NUMBERS: &str = "0 -0 0.0 1 -1 2 3 10 18 18.0 1.8e1 99 100 101 1E+2 0.1 0.2 0.30 -0.5 -0.55 -100 \
    32.38 0.01 1e-7 1e-30 9007199254740992 9007199254740993 -9007199254740993 1e21 1e60 \
    123456789012345678901234567890.5";
const STRINGS: &str = r#"|a|A|ab|aB|\u0061b|abc|a\u0000|a\u0000b|b|Z|18|null|$p0|it's|\"q\"|a\\b|a\nb|é|e\u0301|\uffff|\ud83d\ude00|😀|// x"#;
const TIMES: &str = "1997-01-30T23:59:59Z|1997-01-31|1997-01-31 00:00:00.000|1997-01-31T12:00:00+09:00|\
    1997-02-01T00:00:00|1997-01-311|1997-01";
const WORDS: &str = "red Red reddish green tea team Kelly's kelly café CAFÉ cafe Århus ﬁne fine 42 x-ray \
    Straße strasse Łódź lodz søster ΟΔΟΣ οδός 東京 京都 東京都 京都と東北 京 a東京";

pub(super) struct Document {
    pub id: String,
    pub collection: String,
    pub json: Json,
}

/// Reads the file that `ROOKERY_NORTHWIND` names. Reports a skipped check if the variable is not set.
pub(super) fn northwind() -> Result<Vec<Document>> {
    let Ok(path) = std::env::var("ROOKERY_NORTHWIND") else {
        machine::not_run("queries on the Northwind documents", "ROOKERY_NORTHWIND is not set");
        return Ok(Vec::new());
    };
    let lines = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let document = |line: Json| {
        Some(Document {
            id: line.member("id")?.as_str()?.into(),
            collection: line.member("collection")?.as_str()?.into(),
            json: line.member("document")?.clone(),
        })
    };
    lines.lines().map(|line| document(Json::parse(line)?).context("malformed line")).collect()
}

/// Generates documents. Every call returns the same IDs.
pub(super) fn generate(rng: &mut StdRng) -> Result<Vec<Document>> {
    let mut documents = Vec::new();
    for (collection, count) in [(MIXED, 80), (LARGE, 12)] {
        for number in 0..count {
            let json = match (collection, number) {
                (LARGE, 5) => {
                    format!(r#"{{"Kind":1,"Tags":[{}]}}"#, join(0..1001, ",", |n| n.to_string()))
                }
                (LARGE, _) => object(rng, &["Kind", "Tags"]),
                _ => object(
                    rng,
                    &[
                        "Kind", "Amount", "Name", "Scalar", "Anything", "Long", "Text", "Link",
                        "Tags", "Lines", "Grid", "order", "SentAt",
                    ],
                ),
            };
            let id = format!("{}/{number}", collection.to_lowercase());
            documents.push(Document {
                id,
                collection: collection.into(),
                json: Json::parse(&json)?,
            });
        }
    }
    Ok(documents)
}

pub(super) fn pick<T: Clone>(rng: &mut StdRng, items: &[T]) -> T {
    items[rng.random_range(0..items.len())].clone()
}

fn one_of(rng: &mut StdRng, list: &str, separator: char) -> String {
    pick(rng, &list.split(separator).collect::<Vec<_>>()).to_owned()
}

pub(super) fn scalar(rng: &mut StdRng) -> String {
    match rng.random_range(0..5) {
        0 => one_of(rng, "null true false", ' '),
        1 | 2 => one_of(rng, NUMBERS, ' '),
        _ => format!("\"{}\"", one_of(rng, STRINGS, '|')),
    }
}

/// Returns an object with most of these members, in varying order and spacing.
fn object(rng: &mut StdRng, names: &[&str]) -> String {
    let mut names = names.to_vec();
    names.retain(|_| rng.random_bool(0.85));
    if rng.random() {
        names.reverse();
    }
    let space = pick(rng, &["", "", " "]);
    let members =
        join(names, ",", |name| format!("\"{name}\":{space}{}{space}", member(rng, name)));
    format!("{{{members}}}")
}

fn array(rng: &mut StdRng, element: impl Fn(&mut StdRng) -> String) -> String {
    let (length, separator) = (rng.random_range(0..4), pick(rng, &[",", " , "]));
    format!("[{}]", join(0..length, separator, |_| element(rng)))
}

/// Returns a value that usually has the typical shape for the member.
fn member(rng: &mut StdRng, name: &str) -> String {
    match name {
        _ if rng.random_bool(0.08) => scalar(rng),
        "Kind" => one_of(rng, r#"1 1.0 2 "a" true null"#, ' '),
        "Amount" => one_of(rng, NUMBERS, ' '),
        "Name" => format!("\"{}\"", one_of(rng, STRINGS, '|')),
        "Anything" if rng.random() => one_of(
            rng,
            r#"[] {} [null] [1] [1.0] [1,2] [[]] ["a"] {"a":1} {"a":1,"b":2} {"b":2.0,"a":1} {"a":null}"#,
            ' ',
        ),
        // These strings differ only near the length at which index keys are truncated.
        "Long" => {
            let prefix = "x".repeat(pick(rng, &[253, 254, 255, 256, 270]));
            format!("\"{prefix}{}\"", one_of(rng, r"|a|y|é|\u0000", '|'))
        }
        "Text" => format!("\"{}\"", join(0..3, ", ", |_| one_of(rng, WORDS, ' '))),
        "SentAt" => format!("\"{}\"", one_of(rng, TIMES, '|')),
        "Link" => format!("\"mixed/{}\"", rng.random_range(0..100)),
        "Tags" => array(rng, scalar),
        "Grid" => array(rng, |rng| member(rng, "Tags")),
        "Lines" => array(rng, |rng| member(rng, "Line")),
        "Line" => object(rng, &["Kind", "Amount", "Tags"]),
        "order" => object(rng, &["first name", "Größe"]),
        _ => scalar(rng),
    }
}
