//! The security service: generate, upload, clone, list, show, edit, disable, delete and purge certificates, and "who am
//! I".
//!
//! Access is checked three times. The edge checks the RPC's operation. This service checks the rules for the target
//! certificate, so that it can fail early with an explanation. `apply` checks both again, and its decision is final.

mod export;
mod list;
mod package;
mod upload;

use std::sync::Arc;

use rookery_authz::{
    Caller, Clearance, Permit,
    certificates_rules::{self, Action, Target},
};
use rookery_base::names::{RequestId, Thumbprint, Timestamp};
use rookery_edge::{
    convert,
    decision::{Call, CallContext},
    expiry::days_left,
};
use rookery_pki::certificates::{self, ParsedCertificate, Usage};
use rookery_proto::{
    Reason,
    log::v1::{self as log, cluster_command::Command},
    security::v1::{
        Certificate, CloneCertificateRequest, CloneCertificateResponse, DeleteCertificateRequest,
        DeleteCertificateResponse, DisableCertificateRequest, DisableCertificateResponse,
        EditCertificateRequest, EditCertificateResponse, EnableCertificateRequest,
        EnableCertificateResponse, ExportServerCertificatesRequest,
        ExportServerCertificatesResponse, GenerateCertificateRequest, GenerateCertificateResponse,
        GetCertificateRequest, GetCertificateResponse, InspectCertificateRequest,
        InspectCertificateResponse, ListCertificatesRequest, ListCertificatesResponse,
        PurgeCertificatesRequest, PurgeCertificatesResponse, UploadCertificateRequest,
        UploadCertificateResponse, WhoAmIRequest, WhoAmIResponse,
    },
};
use tonic::Status;

use crate::{
    Services, certificate_view, limits, parse, propose, propose_renamed, request_id,
    unexpected_outcome,
};

service! {
    /// The security service.
}

impl Service {
    /// Generates a certificate. The private key exists only in the response, which cannot be replayed: a retry would
    /// create a different key, so the state machine refuses a retry with the same request ID. If the response is lost,
    /// delete the certificate and generate another one.
    pub(crate) async fn generate_certificate(
        &self,
        call: Call<GenerateCertificateRequest>,
    ) -> Result<GenerateCertificateResponse, Status> {
        let Call { message: mut request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let name = parse::certificate_name(&request.name)?;
        let clearance = parse::clearance(request.clearance)?;
        let grants = parse::grants(&request.grants, clearance)?;
        parse::remarks(&request.note, &request.owner)?;
        let wish = package::PackageRequest {
            name: name.clone(),
            not_after: package::not_after(&request, context.at)?,
            key: package::key(&mut request)?,
        };
        let put = log::PutCertificate {
            name: name.as_str().to_owned(),
            clearance: clearance.number(),
            grants,
            generated: true,
            note: request.note,
            owner: request.owner,
            ..log::PutCertificate::default()
        };
        let (certificate, made) = self.generate(permit, &context, id, put, wish).await?;
        Ok(GenerateCertificateResponse {
            certificate: Some(certificate),
            package: made.archive,
            password: made.password.map_or_else(String::new, |made| made.expose().to_owned()),
            file_name: made.file_name,
        })
    }

    /// Generates a certificate with the same permissions as an existing one. The usual rules for generating
    /// certificates apply.
    pub(crate) async fn clone_certificate(
        &self,
        call: Call<CloneCertificateRequest>,
    ) -> Result<CloneCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let source = find(&parse::thumbprint(&request.thumbprint)?, &context)?;
        let name = parse::certificate_name(&request.name)?;
        let mut terms = GenerateCertificateRequest {
            lifetime_seconds: request.lifetime_seconds,
            password: request.password,
            ..GenerateCertificateRequest::default()
        };
        let wish = package::PackageRequest {
            name: name.clone(),
            not_after: package::not_after(&terms, context.at)?,
            key: package::key(&mut terms)?,
        };
        let rights = &source.registration;
        let grants = match rights.clearance {
            Clearance::User => certificate_view::grants(rights.grants.iter(), &context.registry),
            Clearance::Operator | Clearance::ClusterAdmin | Clearance::ClusterNode => Vec::new(),
        };
        let put = log::PutCertificate {
            name: name.as_str().to_owned(),
            clearance: rights.clearance.number(),
            grants: parse::grants(&grants, rights.clearance)?,
            generated: true,
            note: source.entry.note.clone(),
            owner: source.entry.owner.clone(),
            ..log::PutCertificate::default()
        };
        let (certificate, made) = self.generate(permit, &context, id, put, wish).await?;
        Ok(CloneCertificateResponse {
            certificate: Some(certificate),
            package: made.archive,
            password: made.password.map_or_else(String::new, |made| made.expose().to_owned()),
            file_name: made.file_name,
        })
    }

    pub(crate) async fn inspect_certificate(
        &self,
        call: Call<InspectCertificateRequest>,
    ) -> Result<InspectCertificateResponse, Status> {
        let Call { message: request, context, .. } = call;
        let upload = upload::read(&self.0, request.certificate, request.password).await?;
        let certificates =
            upload.certificates.iter().map(|der| certificate_view::inspected(der, context.at));
        Ok(InspectCertificateResponse {
            certificates: certificates.collect::<Result<_, _>>().map_err(upload::refused)?,
            private_key_dropped: upload.private_key_dropped,
            authorities_skipped: u32::try_from(upload.authorities_skipped).unwrap_or(u32::MAX),
        })
    }

    /// Registers all certificates in an upload as one entry, with one command. If any of them is invalid, all are
    /// refused.
    pub(crate) async fn upload_certificate(
        &self,
        call: Call<UploadCertificateRequest>,
    ) -> Result<UploadCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let name = parse::certificate_name(&request.name)?;
        let clearance = parse::clearance(request.clearance)?;
        let grants = parse::grants(&request.grants, clearance)?;
        parse::remarks(&request.note, &request.owner)?;
        let usage = match clearance {
            Clearance::ClusterNode => Usage::Node,
            Clearance::User | Clearance::Operator | Clearance::ClusterAdmin => Usage::Client,
        };
        let expected_revision = parse::revision(&request.expected_etag)?;
        if expected_revision != 0 && !request.overwrite {
            return Err(convert::invalid("expected_etag", "can be used only with overwrite"));
        }
        let upload = upload::read(&self.0, request.certificate, request.password).await?;
        let parsed = upload::judge(&upload, usage, context.at)?;
        let target = self.upload_target(&parsed, request.overwrite, &context);
        let target = Target { requested: Some(clearance), ..target };
        self.0.allowed(&context, Action::Upload, &target)?;
        rookery_cluster::confirmed(&target, request.confirm_self_demotion)
            .map_err(convert::refusal)?;
        let thumbprints = parsed.iter().map(|parsed| parsed.thumbprint.to_string()).collect();
        let mut ders = parsed.into_iter().map(|parsed| parsed.der);
        let put = log::PutCertificate {
            der: ders.next().unwrap_or_default(),
            secondaries: ders.collect(),
            name: name.as_str().to_owned(),
            clearance: clearance.number(),
            grants,
            generated: false,
            note: request.note,
            owner: request.owner,
            overwrite: request.overwrite,
            confirm_self_demotion: request.confirm_self_demotion,
            expected_revision,
        };
        let command = Command::PutCertificate(put);
        let outcome = propose_renamed(&self.0, permit, &context, id, command, upload_field).await?;
        Ok(UploadCertificateResponse {
            certificate: Some(self.shown_outcome(outcome, &context)?),
            private_key_dropped: upload.private_key_dropped,
            authorities_skipped: u32::try_from(upload.authorities_skipped).unwrap_or(u32::MAX),
            thumbprints,
        })
    }

    pub(crate) async fn export_server_certificates(
        &self,
        call: Call<ExportServerCertificatesRequest>,
    ) -> Result<ExportServerCertificatesResponse, Status> {
        let Call { message: request, context, .. } = call;
        export::server_certificates(&self.0, &context, request).await
    }

    pub(crate) async fn list_certificates(
        &self,
        call: Call<ListCertificatesRequest>,
    ) -> Result<ListCertificatesResponse, Status> {
        let Call { message: request, context, .. } = call;
        list::page(&request, &context)
    }

    pub(crate) async fn get_certificate(
        &self,
        call: Call<GetCertificateRequest>,
    ) -> Result<GetCertificateResponse, Status> {
        let Call { message: request, context, .. } = call;
        let found = find(&parse::thumbprint(&request.thumbprint)?, &context)?;
        let certificate = certificate_view::entry(&found, &context.registry, context.at);
        Ok(GetCertificateResponse { certificate })
    }

    pub(crate) async fn edit_certificate(
        &self,
        call: Call<EditCertificateRequest>,
    ) -> Result<EditCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let thumbprint = parse::thumbprint(&request.thumbprint)?;
        let named = self.find_to_change(&thumbprint, Action::Edit, &context)?;
        let requested = match request.clearance {
            0 => None,
            number => Some(parse::clearance(number)?),
        };
        let target = Target {
            requested,
            sets_grants: request.set_grants,
            sets_remarks: request.note.is_some() || request.owner.is_some(),
            ..self.target(&named, &context)
        };
        self.0.allowed(&context, Action::Edit, &target)?;
        rookery_cluster::is_primary(&named).map_err(convert::refusal)?;
        rookery_cluster::confirmed(&target, request.confirm_self_demotion)
            .map_err(convert::refusal)?;
        let clearance = requested.or(target.clearance).unwrap_or(Clearance::User);
        let name = match request.name.as_str() {
            "" => None,
            name => Some(parse::certificate_name(name)?.as_str().to_owned()),
        };
        let (note, owner) = (request.note.as_deref(), request.owner.as_deref());
        parse::remarks(note.unwrap_or_default(), owner.unwrap_or_default())?;
        let edit = log::EditCertificate {
            thumbprint: named.primary.as_bytes().to_vec(),
            name,
            clearance: requested.map(Clearance::number),
            set_grants: request.set_grants,
            grants: parse::grants(&request.grants, clearance)?,
            expected_revision: parse::revision(&request.expected_etag)?,
            note: request.note,
            owner: request.owner,
            confirm_self_demotion: request.confirm_self_demotion,
        };
        let outcome =
            propose(&self.0, permit, &context, id, Command::EditCertificate(edit)).await?;
        let certificate = Some(self.shown_outcome(outcome, &context)?);
        Ok(EditCertificateResponse { certificate, blocked_tasks: self.0.blocked_tasks(&context) })
    }

    pub(crate) async fn disable_certificate(
        &self,
        call: Call<DisableCertificateRequest>,
    ) -> Result<DisableCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let set = state_command(&request.thumbprint, &request.expected_etag, true)?;
        let certificate = Some(self.set_state(permit, &context, id, set).await?);
        Ok(DisableCertificateResponse {
            certificate,
            blocked_tasks: self.0.blocked_tasks(&context),
        })
    }

    pub(crate) async fn enable_certificate(
        &self,
        call: Call<EnableCertificateRequest>,
    ) -> Result<EnableCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let set = state_command(&request.thumbprint, &request.expected_etag, false)?;
        let certificate = Some(self.set_state(permit, &context, id, set).await?);
        Ok(EnableCertificateResponse { certificate })
    }

    pub(crate) async fn delete_certificate(
        &self,
        call: Call<DeleteCertificateRequest>,
    ) -> Result<DeleteCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let thumbprint = parse::thumbprint(&request.thumbprint)?;
        // Do not fail if the certificate is unknown: an earlier attempt with this request ID may have deleted it. Only
        // `apply` can tell.
        if context.registry.is_well_known(&thumbprint) {
            return Err(well_known());
        }
        if let Some(named) = context.registry.certificate_details(&thumbprint) {
            self.0.allowed(&context, Action::Delete, &self.target(named, &context))?;
            rookery_cluster::is_primary(named).map_err(convert::refusal)?;
        }
        let delete = log::DeleteCertificate { thumbprint: thumbprint.as_bytes().to_vec() };
        let delete = Command::DeleteCertificate(delete);
        if let Err(status) = propose(&self.0, permit, &context, id, delete).await {
            if status.code() == tonic::Code::NotFound {
                self.unknown_is_no_different(Action::Delete, &context)?;
            }
            return Err(status);
        }
        Ok(DeleteCertificateResponse { blocked_tasks: self.0.blocked_tasks(&context) })
    }

    /// Deletes expired certificates. `apply` decides for each one whether the caller may delete it.
    pub(crate) async fn purge_certificates(
        &self,
        call: Call<PurgeCertificatesRequest>,
    ) -> Result<PurgeCertificatesResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let limit = match request.limit {
            0 => u32::try_from(limits::PURGED_MAX).unwrap_or(u32::MAX),
            limit => limit,
        };
        let purge = Command::PurgeCertificates(log::PurgeCertificates { limit });
        let outcome = propose(&self.0, permit, &context, id, purge).await?;
        let log::cluster_outcome::Outcome::PurgedCertificates(purged) = outcome else {
            return Err(unexpected_outcome());
        };
        Ok(PurgeCertificatesResponse {
            thumbprints: purged.thumbprints.iter().map(hex::encode).collect(),
            more: purged.more,
            kept: purged.kept,
        })
    }

    pub(crate) async fn who_am_i(
        &self,
        call: Call<WhoAmIRequest, ()>,
    ) -> Result<WhoAmIResponse, Status> {
        Ok(who_am_i(&call.context, &self.0.node.name))
    }
}

impl Service {
    /// Creates the key, the certificate and the package. Then registers the certificate with the data in `put`, which
    /// does not contain the DER yet.
    async fn generate(
        &self,
        permit: Permit,
        context: &CallContext,
        id: RequestId,
        put: log::PutCertificate,
        wish: package::PackageRequest,
    ) -> Result<(Certificate, package::CertificatePackage), Status> {
        let target =
            Target { requested: Clearance::try_from(put.clearance).ok(), ..Target::default() };
        self.0.allowed(context, Action::Generate, &target)?;
        let made = package::make(&self.0, context, wish).await?;
        let put = Command::PutCertificate(log::PutCertificate { der: made.der.clone(), ..put });
        let outcome = propose(&self.0, permit, context, id, put).await?;
        Ok((self.shown_outcome(outcome, context)?, made))
    }

    async fn set_state(
        &self,
        permit: Permit,
        context: &CallContext,
        id: RequestId,
        set: log::SetCertificateState,
    ) -> Result<Certificate, Status> {
        let thumbprint = Thumbprint::from_bytes(&set.thumbprint);
        let thumbprint = thumbprint.map_err(|why| convert::invalid("thumbprint", why))?;
        let action = if set.disabled { Action::Disable } else { Action::Enable };
        let named = self.find_to_change(&thumbprint, action, context)?;
        self.0.allowed(context, action, &self.target(&named, context))?;
        rookery_cluster::is_primary(&named).map_err(convert::refusal)?;
        let outcome =
            propose(&self.0, permit, context, id, Command::SetCertificateState(set)).await?;
        self.shown_outcome(outcome, context)
    }

    /// Looks up the registered certificate that a call wants to change.
    fn find_to_change(
        &self,
        thumbprint: &Thumbprint,
        action: Action,
        context: &CallContext,
    ) -> Result<Arc<rookery_cluster::Certificate>, Status> {
        let found = find(thumbprint, context);
        if found.as_ref().is_err_and(|status| status.code() == tonic::Code::NotFound) {
            self.unknown_is_no_different(action, context)?;
        }
        found
    }

    /// If the caller may not manage Cluster Admin certificates, denies access to an unknown certificate as if it were
    /// one. This keeps the caller from probing which certificates exist.
    fn unknown_is_no_different(&self, action: Action, context: &CallContext) -> Result<(), Status> {
        let above = Target { clearance: Some(Clearance::ClusterAdmin), ..Target::default() };
        self.0.allowed(context, action, &above)
    }

    /// Returns the target of an upload: a new entry, or the one that it overwrites.
    fn upload_target(
        &self,
        parsed: &[ParsedCertificate],
        overwrite: bool,
        context: &CallContext,
    ) -> Target {
        let registered = parsed
            .first()
            .filter(|_| overwrite)
            .and_then(|primary| context.registry.certificate_details(&primary.thumbprint));
        let target = match registered {
            Some(named) => {
                Target { sets_grants: true, sets_remarks: true, ..self.target(named, context) }
            }
            None => Target::default(),
        };
        let is_a_nodes = parsed.iter().any(|it| self.is_a_nodes(&it.thumbprint, context));
        Target { is_current_member: target.is_current_member || is_a_nodes, ..target }
    }

    /// Returns whether the certificate belongs to this node or to any member.
    fn is_a_nodes(&self, thumbprint: &Thumbprint, context: &CallContext) -> bool {
        context.registry.member(thumbprint).is_some()
            || *thumbprint == self.0.node.identity.load().thumbprint()
    }

    /// Converts a registered certificate's entry to the target that the certificate rules check.
    fn target(&self, named: &rookery_cluster::Certificate, context: &CallContext) -> Target {
        let registry = &context.registry;
        let target = registry.target(named, context.thumbprint(), context.at);
        let loaded =
            registry.entry(named).any(|it| self.is_a_nodes(&it.registration.thumbprint, context));
        Target { is_current_member: target.is_current_member || loaded, ..target }
    }

    fn shown_outcome(
        &self,
        outcome: log::cluster_outcome::Outcome,
        context: &CallContext,
    ) -> Result<Certificate, Status> {
        let log::cluster_outcome::Outcome::Certificate(record) = outcome else {
            return Err(unexpected_outcome());
        };
        // Use the latest registry, because the certificate may have a grant for a database that was created after the
        // call was authorized.
        let registry = self.0.consensus.local.registry();
        certificate_view::record(record, &registry, context.at)
    }
}

fn well_known() -> Status {
    convert::Answer::new(
        tonic::Code::FailedPrecondition,
        Reason::WellKnown,
        "This certificate is not registered; it is a Cluster Admin because a node's configuration lists it. \
         Remove it from authorization.well_known_admins and restart the affected nodes.",
    )
    .status()
}

/// Returns the caller's identity. Unknown callers get no information about the cluster.
fn who_am_i(context: &CallContext, node: &str) -> WhoAmIResponse {
    let mut answer = WhoAmIResponse {
        thumbprint: context.thumbprint().map_or_else(String::new, |it| it.to_string()),
        ..WhoAmIResponse::default()
    };
    let registration = match context.caller() {
        Caller::Anonymous => {
            answer.state = "no certificate".to_owned();
            return answer;
        }
        Caller::Unknown(_) => {
            answer.state = "unknown".to_owned();
            if let Some(certificate) = &context.connection.certificate
                && let Ok(parsed) = certificates::parse(&certificate.der)
            {
                dates(&mut answer, parsed.not_before, parsed.not_after, context.at);
            }
            return answer;
        }
        Caller::Registered(registration) | Caller::Unproven(registration, _) => registration,
    };
    node.clone_into(&mut answer.node);
    answer.well_known = context.well_known.is_some();
    answer.registered = !answer.well_known;
    answer.name.clone_from(&registration.name);
    answer.clearance = registration.clearance.into();
    answer.grants = certificate_view::grants(registration.grants.iter(), &context.registry);
    dates(&mut answer, registration.not_before, registration.not_after, context.at);
    answer.state = certificate_view::state(registration, context.at);
    answer.cluster_id.clone_from(&context.registry.cluster_id);
    answer.registry_revision = context.registry.revision;
    answer
}

fn dates(answer: &mut WhoAmIResponse, from: Timestamp, to: Timestamp, at: Timestamp) {
    answer.not_before_unix_ms = from.0;
    answer.not_after_unix_ms = to.0;
    answer.days_left = days_left(to, at);
}

/// Returns a registered certificate, primary or secondary.
fn find(
    thumbprint: &Thumbprint,
    context: &CallContext,
) -> Result<Arc<rookery_cluster::Certificate>, Status> {
    match context.registry.certificate_details(thumbprint) {
        Some(found) => Ok(Arc::clone(found)),
        None if context.registry.is_well_known(thumbprint) => Err(well_known()),
        None => Err(convert::not_found("certificate", thumbprint)),
    }
}

fn state_command(
    thumbprint: &str,
    etag: &str,
    disabled: bool,
) -> Result<log::SetCertificateState, Status> {
    Ok(log::SetCertificateState {
        thumbprint: parse::thumbprint(thumbprint)?.as_bytes().to_vec(),
        disabled,
        expected_revision: parse::revision(etag)?,
    })
}

/// Maps a command field name to the corresponding upload request field.
fn upload_field(field: String) -> String {
    let is_certificate = field == "der" || field.starts_with("secondaries");
    if is_certificate { "certificate".to_owned() } else { field }
}

impl Services {
    /// Checks the certificate rules before a command is proposed.
    pub(super) fn allowed(
        &self,
        context: &CallContext,
        action: Action,
        target: &Target,
    ) -> Result<(), Status> {
        let decided = certificates_rules::decide(context.clearance(), action, target);
        decided.map_err(|denied| {
            let denied = rookery_authz::Denied { revision: context.registry.revision, ..denied };
            self.denied(&denied, context, "")
        })
    }
}
