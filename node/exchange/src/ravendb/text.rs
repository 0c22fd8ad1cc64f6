//! Handles names that RavenDB compares without case, and text that is not quite JSON.

use std::collections::BTreeMap;

use serde::Deserialize as _;

use crate::limits;

/// The first spelling of each name, by its lower-case form.
pub(super) struct Spellings {
    names: BTreeMap<String, String>,
    free_bytes: usize,
}

impl Spellings {
    const ENTRY_OVERHEAD_BYTES: usize = 96;

    pub(super) fn new(bytes_max: usize) -> Self {
        Self { names: BTreeMap::new(), free_bytes: bytes_max }
    }

    /// Remembers a name, unless it is known or the memory is used up.
    pub(super) fn insert(&mut self, name: &str) {
        let lower = lower_case(name);
        let bytes = name.len() + lower.len() + Self::ENTRY_OVERHEAD_BYTES;
        if bytes <= self.free_bytes && !self.names.contains_key(&lower) {
            self.names.insert(lower, name.to_owned());
            self.free_bytes -= bytes;
        }
    }

    /// Like [`Self::insert`], for names that later sections have in lower case.
    pub(super) fn insert_if_mixed(&mut self, name: &str) {
        if lower_case(name) != name {
            self.insert(name);
        }
    }

    pub(super) fn restore<'a>(&'a self, name: &'a str) -> &'a str {
        self.names.get(&lower_case(name)).map_or(name, String::as_str)
    }
}

/// Converts each character by itself, as RavenDB does. `str::to_lowercase` treats a final sigma differently.
pub(super) fn lower_case(name: &str) -> String {
    name.chars().flat_map(char::to_lowercase).collect()
}

/// Escapes the control characters in strings. RavenDB 4.1 wrote most of them as they are.
pub(super) fn escape_control_characters(json: Vec<u8>) -> Vec<u8> {
    // Escaping could multiply the size of an element that is too large anyway.
    if json.len() > 2 * limits::DOCUMENT_BYTES_MAX || json.iter().all(|byte| *byte >= b' ') {
        return json;
    }
    let mut escaped = Vec::with_capacity(json.len());
    let (mut is_in_string, mut follows_backslash) = (false, false);
    for byte in json {
        match byte {
            _ if follows_backslash => follows_backslash = false,
            b'"' => is_in_string = !is_in_string,
            b'\\' => follows_backslash = is_in_string,
            0..=0x1f if is_in_string => {
                escaped.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                continue;
            }
            _ => {}
        }
        escaped.push(byte);
    }
    escaped
}

/// Returns the string of the first member with this name at any depth, or an empty string. Use it only for reports: it
/// also accepts invalid JSON.
pub(super) fn find_string(json: &[u8], member: &str) -> String {
    let name = format!("\"{member}\"");
    let find = || {
        let start = json.windows(name.len()).position(|bytes| bytes == name.as_bytes())?;
        let value = json.get(start + name.len()..)?.trim_ascii_start().strip_prefix(b":")?;
        String::deserialize(&mut serde_json::Deserializer::from_slice(value)).ok()
    };
    find().unwrap_or_default()
}
