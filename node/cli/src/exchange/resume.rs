//! Finds the place at which an interrupted export continues.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read as _},
};

use rookery_client::proto::exchange::v1::{ExportFormat, ItemCounts};
use serde::{Deserialize, de::IgnoredAny};

/// The start of an export, up to the end of its last complete document.
#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct Prefix {
    pub bytes: u64,
    pub last_id: String,
    pub counts: ItemCounts,
}

/// A line of either format.
#[derive(Deserialize, Default)]
#[serde(default)]
struct Line {
    #[serde(rename = "@export")]
    format: String,
    kind: Option<String>,
    id: Option<String>,
    bytes: u64,
    attachments: Vec<IgnoredAny>,
    counters: BTreeMap<String, IgnoredAny>,
}

/// Reads an incomplete export. The prefix is empty if the file has no complete document, or another format.
pub(super) fn complete_prefix(mut file: impl BufRead, format: ExportFormat) -> io::Result<Prefix> {
    let name = if format == ExportFormat::Rookery { "rookery" } else { "jsonl" };
    let (mut prefix, mut position, mut settings) = (Prefix::default(), 0, 0);
    if read_line(&mut file, &mut position)?.is_none_or(|header| header.format != name) {
        return Ok(prefix);
    }
    while let Some(Line { id: Some(id), kind, bytes, attachments, counters, .. }) =
        read_line(&mut file, &mut position)?
    {
        // A record is followed by its content and a line feed.
        let rest = if kind.is_some() { bytes.saturating_add(1) } else { 0 };
        if io::copy(&mut (&mut file).take(rest), &mut io::sink())? < rest {
            break;
        }
        position += rest;
        settings += u64::from(kind.as_deref() == Some("setting"));
        if matches!(kind.as_deref(), None | Some("document")) {
            (prefix.bytes, prefix.last_id, prefix.counts.settings) = (position, id, settings);
            prefix.counts.documents += 1;
            prefix.counts.attachments += attachments.len() as u64;
            prefix.counts.counters += counters.len() as u64;
        }
    }
    Ok(prefix)
}

/// Returns `None` unless the next line is complete and valid.
fn read_line(file: &mut impl BufRead, position: &mut u64) -> io::Result<Option<Line>> {
    let mut line = Vec::new();
    *position += file.read_until(b'\n', &mut line)? as u64;
    Ok(line.strip_suffix(b"\n").and_then(|json| serde_json::from_slice(json).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cut_leads_back_to_the_end_of_a_document() {
        let jsonl = [
            "{\"@export\":\"jsonl\"}\n{\"id\":\"a\",\"document\":{}}\n",
            "{\"id\":\"b\",\"document\":{\"kind\":1}}\n",
            "{\"@end\":true}\n",
        ];
        let rookery = [
            "{\"@export\":\"rookery\"}\n{\"kind\":\"document\",\"id\":\"a\",\"bytes\":3}\n{\n}\n",
            "{\"kind\":\"content\",\"id\":\"c\",\"bytes\":1}\n\n\n{\"kind\":\"document\",\"id\":\"b\",\"bytes\":2}\n{}\n",
            "{\"kind\":\"value\",\"id\":\"v\",\"bytes\":1}\n1\n{\"@end\":true}\n",
        ];
        for (parts, format) in [(jsonl, ExportFormat::Jsonl), (rookery, ExportFormat::Rookery)] {
            let file = parts.concat();
            let ends = [(0, ""), (parts[0].len(), "a"), (parts[0].len() + parts[1].len(), "b")];
            for cut in 0..=file.len() {
                let found = complete_prefix(&file.as_bytes()[..cut], format).unwrap();
                let (end, id) = ends.into_iter().rfind(|(end, _)| *end <= cut).unwrap();
                assert_eq!((found.bytes, found.last_id.as_str()), (end as u64, id), "{cut}");
            }
        }
        let other = complete_prefix(jsonl.concat().as_bytes(), ExportFormat::Rookery).unwrap();
        assert_eq!(other, Prefix::default());
    }
}
