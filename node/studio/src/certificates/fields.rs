//! The registration form fields: name, clearance, database access, note and owner.

use std::collections::BTreeMap;

use rookery_proto::{
    database::v1::{Database, ListDatabasesRequest},
    security::v1::{Access, Certificate, Clearance, Grant},
};
use serde::Deserialize;

use super::field_error::FieldError;
use crate::{answer::ErrorPage, contract::Calls, visit::Frame, words};

/// Maximum number of databases in the access grid. Access to the rest is granted from each database's page.
const GRID_MAX: u32 = 200;

/// Field name prefix in the access grid, followed by the database name.
const GRANT: &str = "grant:";

/// The fields as they were submitted.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Fields {
    /// The name.
    pub name: String,
    /// The clearance, as a form value.
    pub clearance: String,
    /// The note.
    pub note: String,
    /// The owner.
    pub owner: String,
    /// All other form fields, including the grid.
    #[serde(flatten)]
    pub others: BTreeMap<String, String>,
}

impl Fields {
    /// Prefills the edit form from a registered certificate.
    pub(crate) fn of(certificate: &Certificate) -> Self {
        let access = |grant: &Grant| {
            (format!("{GRANT}{}", grant.database), access_field(grant.access).to_owned())
        };
        Self {
            name: certificate.name.clone(),
            clearance: clearance_field(certificate.clearance).to_owned(),
            note: certificate.note.clone(),
            owner: certificate.owner.clone(),
            others: certificate.grants.iter().map(access).collect(),
        }
    }

    /// Returns the clearance. Unknown values become `Unspecified`, which the RPC rejects.
    pub(crate) fn clearance(&self) -> Clearance {
        match self.clearance.as_str() {
            "user" => Clearance::User,
            "operator" => Clearance::Operator,
            "cluster-admin" => Clearance::ClusterAdmin,
            "cluster-node" => Clearance::ClusterNode,
            _ => Clearance::Unspecified,
        }
    }

    /// Returns the grants selected in the grid. Grants apply only to User clearance.
    pub(crate) fn grants(&self) -> Vec<Grant> {
        if self.clearance() != Clearance::User {
            return Vec::new();
        }
        let named = self.others.iter().filter_map(|(field, access)| {
            let database = field.strip_prefix(GRANT)?.to_owned();
            let access = match access.as_str() {
                "read" => Access::Read,
                "read-write" => Access::ReadWrite,
                "admin" => Access::Admin,
                _ => return None,
            };
            Some(Grant { database, access: access.into() })
        });
        named.collect()
    }

    /// Returns an error if a required field is empty. The RPC cannot check this, because it treats an empty field as
    /// "no change".
    pub(crate) fn missing(&self) -> Option<FieldError> {
        if self.name.trim().is_empty() {
            return Some(FieldError::at("name", "must not be empty."));
        }
        (self.clearance() == Clearance::Unspecified)
            .then(|| FieldError::at("clearance", "select an option."))
    }

    /// Returns a field from `others`; empty if it is missing.
    pub(crate) fn other(&self, field: &str) -> &str {
        self.others.get(field).map_or("", String::as_str)
    }

    /// Returns whether this access level is selected for a database.
    pub(crate) fn has(&self, database: &str, access: &str) -> bool {
        self.other(&format!("{GRANT}{database}")) == access
    }
}

/// Returns the form value for a clearance.
pub(super) fn clearance_field(number: i32) -> &'static str {
    match Clearance::try_from(number) {
        Ok(Clearance::User) => "user",
        Ok(Clearance::Operator) => "operator",
        Ok(Clearance::ClusterAdmin) => "cluster-admin",
        Ok(Clearance::ClusterNode) => "cluster-node",
        Ok(Clearance::Unspecified) | Err(_) => "",
    }
}

fn access_field(number: i32) -> &'static str {
    match Access::try_from(number) {
        Ok(Access::Read) => "read",
        Ok(Access::ReadWrite) => "read-write",
        Ok(Access::Admin) => "admin",
        Ok(Access::Unspecified) | Err(_) => "",
    }
}

/// The access grid columns.
pub(super) const ACCESSES: [(&str, &str); 4] =
    [("", "None"), ("read", "Read"), ("read-write", "Read/Write"), ("admin", "Admin")];

/// The view model for the form: values, choices and any error.
pub(super) struct Sheet {
    /// The entered values.
    pub fields: Fields,
    /// The access grid rows.
    pub databases: Vec<Database>,
    /// Whether there are more databases than rows.
    pub more_databases: bool,
    /// The rejected field and the reason.
    pub error: Option<FieldError>,
    /// Whether the form offers Cluster Node clearance.
    pub nodes_too: bool,
}

impl Sheet {
    /// Loads the databases for the access grid.
    pub(super) async fn new(
        calls: &Calls,
        frame: &Frame,
        fields: Fields,
    ) -> Result<Self, Box<ErrorPage>> {
        let request = ListDatabasesRequest { page_size: GRID_MAX, page_token: String::new() };
        let listed =
            calls.databases().list_databases(request).await.map_err(ErrorPage::on(frame))?;
        let listed = listed.into_inner();
        Ok(Self {
            fields,
            databases: listed.databases,
            more_databases: !listed.next_page_token.is_empty(),
            error: None,
            nodes_too: false,
        })
    }

    /// Formats the number of grants that are not shown in the grid but are preserved by an edit.
    #[must_use]
    pub(super) fn kept(&self) -> String {
        words::several(self.beyond().len() as u64, "more grant")
    }

    /// Returns the grants for databases that the grid does not list, as hidden fields. Without them, the form would
    /// remove these grants.
    #[must_use]
    pub(super) fn beyond(&self) -> Vec<(&str, &str)> {
        let listed = |field: &str| {
            let database = field.strip_prefix(GRANT);
            self.databases
                .iter()
                .any(|it| database.is_some_and(|name| it.name.eq_ignore_ascii_case(name)))
        };
        let others = self.fields.others.iter();
        others
            .filter(|(field, access)| {
                field.starts_with(GRANT) && !access.is_empty() && !listed(field)
            })
            .map(|(field, access)| (field.as_str(), access.as_str()))
            .collect()
    }

    /// Returns whether the field with this ID was rejected.
    pub(super) fn has_error(&self, id: &str) -> bool {
        self.error.as_ref().is_some_and(|error| error.id == id)
    }
}

/// One changed field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Difference {
    /// The field.
    pub field: String,
    /// The current value.
    pub before: String,
    /// The new value.
    pub after: String,
    /// Whether the holder gains permissions.
    pub widens: bool,
}

/// Maps each database to its granted access level.
pub(super) fn accesses(grants: &[Grant]) -> BTreeMap<String, i32> {
    grants.iter().map(|grant| (grant.database.clone(), grant.access)).collect()
}

/// Returns the fields changed by an edit, and whether each adds permissions.
pub(super) fn differences(before: &Certificate, after: &Fields) -> Vec<Difference> {
    let mut out = Vec::new();
    let mut text = |field: &str, before: &str, after: &str| {
        if before != after {
            let (before, after) = (before.to_owned(), after.to_owned());
            out.push(Difference { field: field.to_owned(), before, after, widens: false });
        }
    };
    text("Name", &before.name, &after.name);
    text("Note", &before.note, &after.note);
    text("Owner", &before.owner, &after.owner);
    let clearance = i32::from(after.clearance());
    if before.clearance != clearance {
        out.push(Difference {
            field: "Clearance".to_owned(),
            before: words::clearance(before.clearance).to_owned(),
            after: words::clearance(clearance).to_owned(),
            widens: clearance > before.clearance,
        });
    }
    let (old, new) = (accesses(&before.grants), accesses(&after.grants()));
    // Grants matter only for User clearance. All other clearances can already access every database.
    let is_user = [before.clearance, clearance].iter().all(|it| *it == i32::from(Clearance::User));
    for database in old.keys().chain(new.keys().filter(|it| !old.contains_key(*it))) {
        let (had, gets) =
            (old.get(database).copied().unwrap_or(0), new.get(database).copied().unwrap_or(0));
        if had != gets {
            out.push(Difference {
                field: format!("Access to {database}"),
                before: words::access(had).to_owned(),
                after: words::access(gets).to_owned(),
                widens: is_user && gets > had,
            });
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(clearance: &str, grants: &[(&str, &str)]) -> Fields {
        let others = grants
            .iter()
            .map(|(database, access)| (format!("{GRANT}{database}"), (*access).to_owned()));
        Fields {
            name: "alice".to_owned(),
            clearance: clearance.to_owned(),
            others: others.collect(),
            ..Fields::default()
        }
    }

    fn registered(clearance: Clearance, grants: &[(&str, Access)]) -> Certificate {
        let grant = |(database, access): &(&str, Access)| Grant {
            database: (*database).to_owned(),
            access: (*access).into(),
        };
        Certificate {
            name: "alice".to_owned(),
            clearance: clearance.into(),
            grants: grants.iter().map(grant).collect(),
            ..Certificate::default()
        }
    }

    #[test]
    fn edit_lists_changes_and_flags_added_permissions() {
        let alice =
            registered(Clearance::User, &[("sales", Access::Read), ("stock", Access::Admin)]);
        let check = |after: &Fields, expected: &[(&str, &str, &str, bool)]| {
            let found = differences(&alice, after);
            let found: Vec<_> =
                found.iter().map(|it| (&*it.field, &*it.before, &*it.after, it.widens)).collect();
            assert_eq!(found, expected);
        };
        check(&Fields::of(&alice), &[]);
        check(
            &fields("user", &[("sales", "admin"), ("stock", "admin")]),
            &[("Access to sales", "Read", "Admin", true)],
        );
        check(
            &fields("user", &[("sales", "read"), ("stock", "read")]),
            &[("Access to stock", "Admin", "Read", false)],
        );
        check(
            &fields("user", &[("sales", "read"), ("stock", "")]),
            &[("Access to stock", "Admin", "–", false)],
        );
        check(
            &fields("operator", &[("sales", "read")]),
            &[
                ("Clearance", "User", "Operator", true),
                ("Access to sales", "Read", "–", false),
                ("Access to stock", "Admin", "–", false),
            ],
        );
        let admin = registered(Clearance::ClusterAdmin, &[]);
        let demoted = differences(&admin, &fields("user", &[("sales", "admin")]));
        assert_eq!(demoted.iter().filter(|it| it.widens).count(), 0, "{demoted:?}");
        assert_eq!(demoted.len(), 2);
        let forged = fields("root", &[("sales", "owner")]);
        assert_eq!(forged.missing().map(|it| it.id), Some("clearance"));
        assert_eq!(
            Fields { name: " ".into(), ..forged.clone() }.missing().map(|it| it.id),
            Some("name")
        );
        assert_eq!(fields("cluster-node", &[]).missing(), None);
        assert_eq!(forged.clearance(), Clearance::Unspecified, "a forged clearance is ignored");
        assert!(
            fields("user", &[("sales", "owner")]).grants().is_empty(),
            "a forged access level is ignored"
        );
    }
}
