//! Authorizes work that continues after the call that started it.

use rookery_base::names::{DatabaseId, Timestamp};

use super::{
    Author, Caller, DatabaseOperation, DatabasePermit, Denied, Registration, ServerOperation,
    decide_database, decide_server,
};

/// The permission that long-running work requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskRight {
    /// A clearance.
    Server(ServerOperation),
    /// Access to the database.
    Database(DatabaseOperation),
}

impl TaskRight {
    /// Returns the permission with this stable name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let server = || ServerOperation::named(name).map(Self::Server);
        DatabaseOperation::named(name).map(Self::Database).or_else(server)
    }

    /// Returns the stable name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Server(operation) => operation.name(),
            Self::Database(operation) => operation.name(),
        }
    }
}

/// Decides whether work may continue in the name of `caller`. The second factor is ignored, because it was verified
/// when the work was started.
///
/// # Errors
/// The denial that a call would get.
pub fn decide_task(
    caller: Caller<'_>,
    right: TaskRight,
    database: DatabaseId,
    at: Timestamp,
    revision: u64,
) -> Result<(), Denied> {
    let registration =
        caller.registration().map(|it| Registration { second_factor: None, ..it.clone() });
    let caller = registration.as_ref().map_or(caller, Caller::Registered);
    match right {
        TaskRight::Server(operation) => decide_server(caller, operation, at, revision).map(drop),
        TaskRight::Database(operation) => {
            decide_database(caller, operation, database, at, revision).map(drop)
        }
    }
}

/// Decides the next write of an import that a node reads itself. `caller` has started it with the permission `kind`.
///
/// The second factor is ignored, so **never use this for data that a client sends.**
///
/// # Errors
/// The denial that a call would get.
pub fn decide_import_write(
    caller: Caller<'_>,
    kind: TaskRight,
    write: DatabaseOperation,
    database: DatabaseId,
    at: Timestamp,
    revision: u64,
) -> Result<DatabasePermit, Denied> {
    decide_task(caller, kind, database, at, revision)?;
    decide_task(caller, TaskRight::Database(write), database, at, revision)?;
    let author = caller.thumbprint().map_or(Author::Anonymous, Author::Certificate);
    Ok(DatabasePermit::new(write, database, author, revision).for_import(kind))
}

impl DatabaseOperation {
    /// Returns whether the operation is allowed on a disabled database.
    #[must_use]
    pub fn serves_while_disabled(self) -> bool {
        matches!(
            self,
            Self::ViewDatabase | Self::ViewOperations | Self::KillOperation | Self::ListTasks
        )
    }
}

#[cfg(test)]
mod tests {
    use rookery_base::names::Thumbprint;

    use super::*;
    use crate::{Access, Clearance, Gap};

    fn writer() -> Registration {
        Registration {
            thumbprint: Thumbprint::of(b"user"),
            name: "user".to_owned(),
            clearance: Clearance::User,
            grants: [(DatabaseId(1), Access::ReadWrite)].into(),
            not_before: Timestamp(0),
            not_after: Timestamp(10),
            disabled: false,
            revision: 1,
            node: None,
            second_factor: None,
            der: Vec::new().into(),
        }
    }

    #[test]
    fn a_task_needs_everything_but_the_second_factor() {
        let user = writer();
        for (kind, database, at, expected) in [
            ("patch-by-query", 1, 5, None),
            ("patch-by-query", 2, 5, Some("DATABASE_ACCESS_DENIED")),
            ("patch-by-query", 1, 11, Some("CERTIFICATE_EXPIRED")),
            ("configure-revisions", 1, 5, Some("DATABASE_ACCESS_DENIED")),
            ("compact-database", 1, 5, Some("CLEARANCE_TOO_LOW")),
        ] {
            let (caller, right) = (Caller::Unproven(&user, Gap::Token), TaskRight::named(kind));
            let decision =
                decide_task(caller, right.unwrap(), DatabaseId(database), Timestamp(at), 1);
            assert_eq!(decision.err().map(|it| it.reason.code()), expected, "{kind}");
        }
    }

    #[test]
    fn a_write_of_an_import_needs_its_permission_and_write_access() {
        for (access, kind, expected) in [
            (Access::Admin, "migrate-sql", Ok(Some("migrate-sql"))),
            (Access::ReadWrite, "migrate-sql", Err("DATABASE_ACCESS_DENIED")),
            (Access::Admin, "import-from-elsewhere", Err("CLEARANCE_TOO_LOW")),
            (Access::Read, "list-documents", Err("DATABASE_ACCESS_DENIED")),
        ] {
            let user = Registration { grants: [(DatabaseId(1), access)].into(), ..writer() };
            let (caller, right) = (Caller::Unproven(&user, Gap::Token), TaskRight::named(kind));
            let write = DatabaseOperation::BatchWrite;
            let decision =
                decide_import_write(caller, right.unwrap(), write, DatabaseId(1), Timestamp(5), 1);
            let decision = decision.map(|permit| permit.import().map(TaskRight::name));
            assert_eq!(decision.map_err(|it| it.reason.code()), expected, "{kind}");
        }
    }
}
