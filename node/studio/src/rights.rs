//! The user's permissions on the server or on one database. Pages use them to decide which buttons to enable.

use std::collections::BTreeMap;

use rookery_proto::security::v1::{ExplainRequest, Explanation};
use tonic::Status;

use super::{answer::ErrorPage, contract::Calls, visit::Frame};

/// Returns the user's permissions on the server, and on `database` unless it is empty.
pub(crate) async fn explain(calls: &Calls, database: &str) -> Result<Vec<Explanation>, Status> {
    let request = ExplainRequest { database: database.to_owned(), ..ExplainRequest::default() };
    Ok(calls.trust().explain(request).await?.into_inner().explanations)
}

/// The operations on the server or on one database, and whether the user may perform them.
#[derive(Clone, Default)]
pub(crate) struct Rights(BTreeMap<String, Option<String>>);

impl Rights {
    /// Loads the permissions for a database. If the user has no access, the result is the same as for a missing
    /// database.
    pub(crate) async fn on(
        calls: &Calls,
        frame: &Frame,
        database: &str,
    ) -> Result<Self, Box<ErrorPage>> {
        if let Some(rights) = frame.rights_on(database) {
            return Ok(rights.clone());
        }
        let explanations =
            explain(calls, database).await.map_err(ErrorPage::before_change(frame))?;
        Ok(Self::in_scope(&explanations, "database"))
    }

    /// Returns the permissions in a scope, which is `server` or `database`.
    pub(crate) fn in_scope(explanations: &[Explanation], scope: &str) -> Self {
        Self::of(explanations.iter().filter(|it| it.scope == scope).map(|it| {
            let why = || format!("Needs {}; you have {}.", it.required, it.have);
            (it.operation.clone(), (!it.allowed).then(why))
        }))
    }

    /// Returns an empty permission set, for pages without a database.
    #[must_use]
    pub(crate) fn none() -> Self {
        Self(BTreeMap::new())
    }

    /// Builds the permission set from operations, each with a reason if it is denied.
    pub(crate) fn of(rights: impl Iterator<Item = (String, Option<String>)>) -> Self {
        Self(rights.collect())
    }

    /// Returns whether the operation is in this set, allowed or not.
    #[must_use]
    pub(crate) fn contains(&self, operation: &str) -> bool {
        self.0.contains_key(operation)
    }

    /// Returns whether an operation is allowed. Unknown operations are not allowed.
    #[must_use]
    pub(crate) fn may(&self, operation: &str) -> bool {
        matches!(self.0.get(operation), Some(None))
    }

    /// Returns why an operation is not allowed; `None` if it is.
    #[must_use]
    pub(crate) fn why_not(&self, operation: &str) -> Option<&str> {
        match self.0.get(operation) {
            Some(why) => why.as_deref(),
            None => Some("This node does not support the operation."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_operation_is_denied() {
        let why = "Needs Read/Write access to the database; you have Read access.";
        let response = [("read-document", None), ("put-document", Some(why.to_owned()))];
        let rights = Rights::of(response.map(|(name, why)| (name.to_owned(), why)).into_iter());
        for (operation, may, why_not) in [
            ("read-document", true, None),
            ("put-document", false, Some(why)),
            ("delete-document", false, Some("This node does not support the operation.")),
        ] {
            assert_eq!((rights.may(operation), rights.why_not(operation)), (may, why_not));
        }
        assert!(!Rights::none().may("read-document"));
    }
}
