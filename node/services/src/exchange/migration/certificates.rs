//! Shows how the client certificates of a RavenDB server would be registered in this cluster.
//!
//! Nothing is registered here. Clients pass the entries that their user has accepted to `UploadCertificate`, so its
//! rules apply, and the source cannot change an entry after the preview.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::future::try_join_all;
use rookery_authz::{
    Clearance,
    certificates_rules::{self, Action, Target},
};
use rookery_base::{
    cpu,
    names::{DatabaseId, DatabaseName, Thumbprint},
    text::is_dangerous,
};
use rookery_cluster::Registry;
use rookery_edge::{
    convert,
    decision::{Call, CallContext},
};
use rookery_outbound::ravendb::Certificate;
use rookery_pki::certificates::{self, ParsedCertificate, Usage};
use rookery_proto::{
    Reason,
    exchange::v1::{CertificatePreview, PreviewCertificatesRequest},
    refusal::refusal,
    security::v1::{Access, Grant},
};
use tonic::Status;

use super::{
    KIND, describe_login,
    ravendb::{RavenDb, explain},
};
use crate::{Services, limits};

/// Reads the certificates of the source, and returns an entry for each primary one.
pub(in crate::exchange) async fn preview(
    services: &Services,
    call: Call<PreviewCertificatesRequest>,
) -> Result<Vec<CertificatePreview>, Status> {
    let Call { message: request, context, .. } = call;
    let source = RavenDb::open(services, request.ravendb.unwrap_or_default()).await?;
    let details = format!("reads the certificates; {}", describe_login(source.login));
    services.audited(&context, KIND, &source.address, &details).await?;
    let all = source.server.certificates().await.map_err(|it| convert::refusal(explain(it)))?;
    let max = limits::MIGRATION_CERTIFICATES_MAX;
    if all.len() > max {
        let why = format!("the source has more than {max} certificates; upload them one by one");
        return Err(convert::refusal(refusal(Reason::LimitExceeded, why)));
    }
    let migrated = migrated_names(&context.registry, &source.address);
    let planner = Planner { context: &context, login: source.login, migrated };
    let mut entries = Vec::<CertificatePreview>::new();
    cpu::heavy_call().await;
    for chunk in group(all).chunks(limits::MIGRATION_REQUESTS_IN_FLIGHT_MAX) {
        cpu::heavy_step().await;
        let mut checks = Vec::new();
        for (primary, secondaries) in chunk {
            let entry = planner.plan(primary, secondaries);
            checks.push(check_second_factor(&source, primary, entry));
        }
        entries.extend(try_join_all(checks).await.map_err(|it| convert::refusal(explain(it)))?);
    }
    entries.sort_by_cached_key(|it| it.name.to_lowercase());
    Ok(entries)
}

/// Refuses an entry that would be weaker here than at the source. This takes a request for each certificate.
async fn check_second_factor(
    source: &RavenDb,
    primary: &Certificate,
    mut entry: CertificatePreview,
) -> Result<CertificatePreview, rookery_outbound::Error> {
    if entry.refusal.is_empty() && source.server.has_second_factor(&primary.thumbprint).await? {
        refuse(
            &mut entry,
            "it would lose its second factor; upload it, and enrol a new one".to_owned(),
        );
    }
    Ok(entry)
}

fn refuse(entry: &mut CertificatePreview, why: String) {
    entry.refusal = why;
    entry.pem.clear();
    entry.warnings.clear();
}

/// Returns each primary certificate with its secondaries.
fn group(all: Vec<Certificate>) -> Vec<(Certificate, Vec<Certificate>)> {
    let (mut primaries, mut secondaries) = (Vec::new(), BTreeMap::<String, Vec<_>>::new());
    for certificate in all {
        match certificate.collection_primary_key.clone().filter(|it| !it.is_empty()) {
            Some(primary) => secondaries.entry(primary).or_default().push(certificate),
            None => primaries.push(certificate),
        }
    }
    let complete = |primary: Certificate| {
        let others = secondaries.remove(&primary.thumbprint).unwrap_or_default();
        (primary, others)
    };
    primaries.into_iter().map(complete).collect()
}

/// Returns the names of the databases that came from this server, by their lower-case names there. Of several copies,
/// it takes the one that has kept its name, or else the newest.
fn migrated_names(registry: &Registry, server: &str) -> BTreeMap<String, String> {
    let mut names = BTreeMap::<String, String>::new();
    for restore in registry.restores() {
        let origin = restore.origin.as_ref().filter(|it| it.server == server);
        let database = registry.database_by_id(DatabaseId(restore.database_id));
        let Some((origin, database)) = origin.zip(database) else { continue };
        let current = DatabaseName::parse(&database.name).ok();
        let current = current.and_then(|name| registry.database(&name));
        let key = origin.database_name.to_ascii_lowercase();
        let has_original = names.get(&key).is_some_and(|it| it.eq_ignore_ascii_case(&key));
        // A deleted database may still be kept, while another one has its name.
        if current.is_some_and(|it| it.id == database.id) && !has_original {
            names.insert(key, database.name.clone());
        }
    }
    names
}

struct Planner<'a> {
    context: &'a CallContext,
    login: Option<Thumbprint>,
    /// See [`migrated_names`].
    migrated: BTreeMap<String, String>,
}

impl Planner<'_> {
    fn plan(&self, primary: &Certificate, secondaries: &[Certificate]) -> CertificatePreview {
        let name = readable(primary.name.as_deref().unwrap_or_default());
        let name = if name.trim().is_empty() { "unnamed".to_owned() } else { name };
        let mut entry = CertificatePreview { name, ..CertificatePreview::default() };
        if let Err(why) = self.fill(&mut entry, primary, secondaries) {
            refuse(&mut entry, why);
        }
        entry.warnings.truncate(limits::MIGRATION_WARNINGS_MAX);
        entry
    }

    /// Fills in the entry, or returns why it is not registered.
    fn fill(
        &self,
        entry: &mut CertificatePreview,
        primary: &Certificate,
        secondaries: &[Certificate],
    ) -> Result<(), String> {
        let clearance = match primary.security_clearance.as_str() {
            "ValidUser" => Clearance::User,
            "Operator" => Clearance::Operator,
            "ClusterAdmin" => Clearance::ClusterAdmin,
            "ClusterNode" => return Err("it belongs to a RavenDB node".to_owned()),
            _ => return Err("its clearance is unknown".to_owned()),
        };
        if primary.usage.as_deref().is_some_and(|usage| usage != "Client") {
            return Err("it is not a client certificate".to_owned());
        }
        entry.clearance = clearance.into();
        if clearance == Clearance::User {
            self.add_grants(entry, primary);
        }
        if secondaries.len() >= limits::ENTRY_CERTIFICATES_MAX {
            return Err("it has too many secondary certificates".to_owned());
        }
        let mut usable = Vec::<ParsedCertificate>::new();
        for certificate in std::iter::once(primary).chain(secondaries) {
            match self.parse(certificate) {
                Ok(parsed) if usable.contains(&parsed) => {}
                Ok(parsed) => usable.push(parsed),
                Err(why) if secondaries.is_empty() => return Err(why),
                Err(why) => entry.warnings.insert(0, format!("one certificate is left out: {why}")),
            }
        }
        let first = usable.first().ok_or("none of its certificates can be registered")?;
        entry.not_after_unix_ms = first.not_after.0;
        entry.thumbprints = usable.iter().map(|it| it.thumbprint.to_string()).collect();
        entry.pem = usable.iter().map(|it| certificates::certificate_pem(&it.der)).collect();
        if std::iter::once(primary).chain(secondaries).any(|it| it.disabled) {
            return Err("it is disabled at the source".to_owned());
        }
        let target = Target { requested: Some(clearance), ..Target::default() };
        certificates_rules::decide(self.context.clearance(), Action::Upload, &target)
            .map_err(|_| "its clearance is higher than yours; ask a Cluster Admin")?;
        usable.iter().try_for_each(|it| self.require_new(&it.thumbprint))
    }

    fn parse(&self, certificate: &Certificate) -> Result<ParsedCertificate, String> {
        let der = STANDARD.decode(certificate.certificate.as_deref().unwrap_or_default());
        let der = der.map_err(|_| "the certificate is malformed")?;
        let parsed = certificates::parse(&der).map_err(|why| why.to_string())?;
        certificates::check_registrable(&parsed, Usage::Client, self.context.at)
            .map_err(|why| why.to_string())?;
        Ok(parsed)
    }

    fn require_new(&self, thumbprint: &Thumbprint) -> Result<(), String> {
        let registry = &self.context.registry;
        if self.login == Some(*thumbprint) {
            return Err("it is the login of this migration, so its key was shared".to_owned());
        }
        if registry.certificate_details(thumbprint).is_some()
            || registry.is_well_known(thumbprint)
            || registry.member(thumbprint).is_some()
        {
            return Err("it is already registered, and keeps its permissions".to_owned());
        }
        Ok(())
    }

    fn add_grants(&self, entry: &mut CertificatePreview, certificate: &Certificate) {
        let mut granted = BTreeSet::new();
        // Each permission costs a lookup. Omitting some can only narrow the access.
        for (name, access) in certificate.permissions.iter().flatten().take(limits::GRANTS_MAX) {
            let access = match access.as_str() {
                "Read" => Some(Access::Read),
                "ReadWrite" => Some(Access::ReadWrite),
                "Admin" => Some(Access::Admin),
                _ => None,
            };
            let migrated = self.migrated.get(&name.to_ascii_lowercase());
            let database = DatabaseName::parse(migrated.unwrap_or(name)).ok();
            let database = database.and_then(|name| self.context.registry.database(&name));
            let name = readable(name);
            let Some(database) = database else {
                entry.warnings.push(format!("no access to {name}: the database is not here"));
                continue;
            };
            let is_taken =
                migrated.is_none() && self.migrated.values().any(|it| *it == database.name);
            match access {
                Some(access) if !is_taken && granted.insert(database.id) => {
                    let database = database.name.clone();
                    entry.grants.push(Grant { database, access: access.into() });
                    if migrated.is_none() {
                        let why = "check that it is the same database as at the source";
                        entry.warnings.push(format!("{name} is matched only by name; {why}"));
                    }
                }
                Some(_) => {
                    entry.warnings.push(format!("no access to {name}: it has other data here"))
                }
                None => entry.warnings.push(format!("no access to {name}: its level is unknown")),
            }
        }
    }
}

/// Makes a name from the source acceptable as the name of a certificate.
fn readable(name: &str) -> String {
    let harmless = |letter: char| if is_dangerous(letter) { '?' } else { letter };
    name.trim().chars().take(limits::CERTIFICATE_NAME_CHARS_MAX).map(harmless).collect()
}
