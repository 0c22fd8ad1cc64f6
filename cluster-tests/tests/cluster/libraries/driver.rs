//! Sends the steps of the conformance suite to the driver of one library, and compares its responses.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::authenticator;
use serde_json::{Map, Value, json};
use tokio::process::Command;

use super::program::Program;

type Variables = BTreeMap<String, String>;

pub(super) struct Driver {
    program: Program,
    /// The secret of the second factor of `$two_factor`.
    secret: String,
    variables: Variables,
}

impl Driver {
    pub(super) fn start(
        name: &str,
        command: Command,
        secret: String,
        variables: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self> {
        let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value));
        Ok(Self { program: Program::start(name, command)?, secret, variables: variables.collect() })
    }

    /// Returns the name of the driver, which is also that of its database.
    pub(super) fn name(&self) -> &str {
        &self.program.name
    }

    /// Sends the request of a step once. Returns a description of the response if it is not the expected one.
    pub(super) async fn attempt(&mut self, step: &Value) -> Result<Option<String>> {
        // The code of the current time step may have been used to confirm the second factor.
        self.variables.insert("code".to_owned(), authenticator::code(&self.secret, 1)?);
        let mut request = json!({"client": "main", "database": "$db"});
        let mut expected = json!({"ok": {}});
        for (key, value) in step.as_object().context("a step must be a table")? {
            match key.as_str() {
                "ok" | "error" => {
                    expected = Value::Object(Map::from_iter([(key.clone(), value.clone())]));
                }
                "cluster" | "eventually" => {}
                _ => request[key] = value.clone(),
            }
        }
        substitute(&mut request, &self.variables);
        substitute(&mut expected, &self.variables);
        self.program.send(&request.to_string()).await?;
        let line = self.program.receive().await?;
        let response = serde_json::from_str(&line).unwrap_or(Value::Null);
        let is_expected = agrees("", &expected, &response, &mut self.variables);
        Ok((!is_expected).then(|| format!("{} answered {line}", self.name())))
    }

    pub(super) async fn finish(self) -> Result<()> {
        let rest = self.program.finish().await?;
        ensure!(rest.is_empty(), "a driver wrote {rest:?} without a request");
        Ok(())
    }
}

/// Replaces `$name` in all strings, if such a variable exists.
fn substitute(value: &mut Value, variables: &Variables) {
    match value {
        Value::String(text) => {
            let mut parts = text.split('$');
            let mut result = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
                let (name, rest) = part.split_at(end.unwrap_or(part.len()));
                match variables.get(name) {
                    Some(value) => result.extend([value.as_str(), rest]),
                    None => result.extend(["$", part]),
                }
            }
            *text = result;
        }
        Value::Array(items) => items.iter_mut().for_each(|item| substitute(item, variables)),
        Value::Object(fields) => fields.values_mut().for_each(|it| substitute(it, variables)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Compares the value of the field `key` with its expectation, and stores what `?name` matches.
fn agrees(key: &str, expected: &Value, actual: &Value, variables: &mut Variables) -> bool {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => expected.iter().all(|(key, value)| {
            actual.get(key).is_some_and(|actual| agrees(key, value, actual, variables))
        }),
        (Value::Object(expected), Value::Array(actual)) => {
            expected.get("has").is_some_and(|item| actual.contains(item))
        }
        (Value::Array(expected), Value::Array(actual)) => {
            expected.len() == actual.len()
                && expected.iter().zip(actual).all(|(a, b)| agrees("", a, b, variables))
        }
        (Value::String(expected), Value::String(actual)) => match expected.strip_prefix('?') {
            Some(name) => {
                variables.insert(name.to_owned(), actual.clone());
                true
            }
            None if key == "json" => *expected == actual.replace(char::is_whitespace, ""),
            None => expected == actual,
        },
        _ => expected == actual,
    }
}

#[test]
fn only_matching_responses_agree() {
    let actual = json!({"ok": {"names": ["a", "b"], "json": "[1, 2]", "n": 1}});
    for (expected, is_match) in [
        (json!({"ok": {"names": ["?first", "b"], "json": "[1,2]"}}), true),
        (json!({"ok": {"names": {"has": "b"}}}), true),
        (json!({"ok": {"names": {"has": "c"}}}), false),
        (json!({"ok": {"names": ["a"]}}), false),
        (json!({"ok": {"json": "[1,2.0]"}}), false),
        (json!({"ok": {"n": 2}}), false),
        (json!({"error": {}}), false),
    ] {
        assert_eq!(agrees("", &expected, &actual, &mut Variables::new()), is_match, "{expected}");
    }
}
