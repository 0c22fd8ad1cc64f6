//! The second-factor service: enroll, confirm, log in, log out, remove and status.
//!
//! Codes are checked here, with the leader's time, because only the service can decrypt the secret. The result takes
//! effect through the log: the service proposes a new session if the code is correct, and an increment of the failure
//! counter if it is wrong.

pub(crate) mod code_checks;

use std::sync::Arc;

use prost::Message as _;
use rookery_authz::ServerOperation;
use rookery_base::names::{Thumbprint, Timestamp};
use rookery_consensus::Fresh;
use rookery_edge::{
    convert,
    decision::{Call, CallContext},
    second_factor::{self, Enrolment},
};
use rookery_proto::{
    Reason,
    log::v1::{
        self as log, ClusterCommand, FactorSecret, SecondFactorRecord, cluster_command::Command,
        cluster_outcome::Outcome, open_session,
    },
    security::v1::{
        ConfirmRequest, ConfirmResponse, EnrolRequest, EnrolResponse, GetSecondFactorStatusRequest,
        GetSecondFactorStatusResponse, LogInRequest, LogInResponse, LogOutRequest, LogOutResponse,
        RemoveRequest, RemoveResponse, log_in_request,
    },
};
use tokio::time::Instant;
use tonic::{Code, Status};
use zeroize::{Zeroize as _, Zeroizing};

use super::outcome;
use crate::{Services, cluster_secret::Secrets, limits, propose, request_id, unexpected_outcome};

service! {
    /// The second-factor service.
}

impl Service {
    /// Creates a second factor. The plaintext secret exists only in the response, which cannot be replayed. If the
    /// response is lost, enroll again to replace the unconfirmed second factor.
    pub(crate) async fn enrol(&self, call: Call<EnrolRequest>) -> Result<EnrolResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let target = managed(&context, &request.thumbprint)?;
        let (thumbprint, account) = (target.primary, target.registration.name.clone());
        let mut random = Zeroizing::new([0; Enrolment::RANDOM_BYTES]);
        rookery_crypto::random(&mut *random)
            .map_err(|why| convert::internal("The random number generator failed", why))?;
        let enrolment = Enrolment::new(&random);
        let secrets = Secrets::new(&self.0.consensus, &self.0.node.sealing);
        let secret = secrets.current(context.deadline).await?;
        let enrol = log::EnrolSecondFactor {
            thumbprint: thumbprint.as_bytes().to_vec(),
            key_id: secret.id(),
            sealed: Secrets::seal_factor(&secret, &thumbprint, &enrolment.kept())?,
        };
        propose(&self.0, permit, &context, id, Command::EnrolSecondFactor(enrol)).await?;
        let uri = enrolment.uri(&account);
        let codes = enrolment.recovery_codes();
        Ok(EnrolResponse {
            qr_text: second_factor::qr_text(&uri).to_string(),
            uri: uri.to_string(),
            secret_base32: enrolment.secret_base32().to_string(),
            recovery_codes: codes.iter().map(|code| code.to_string()).collect(),
        })
    }

    pub(crate) async fn confirm(
        &self,
        call: Call<ConfirmRequest>,
    ) -> Result<ConfirmResponse, Status> {
        let Call { message: request, context, .. } = call;
        let wish = SessionRequest {
            proof: code(request.code)?,
            confirms: true,
            duration_ms: duration_ms(request.session_seconds)?,
            no_limits: request.no_limits,
        };
        let opened = self.open(&context, wish).await?;
        Ok(ConfirmResponse {
            session_token: opened.token.to_string(),
            expires_unix_ms: opened.session.expires_unix_ms,
        })
    }

    pub(crate) async fn log_in(&self, call: Call<LogInRequest>) -> Result<LogInResponse, Status> {
        let Call { message: request, context, .. } = call;
        let proof = match request.proof {
            Some(log_in_request::Proof::Code(text)) => code(text)?,
            Some(log_in_request::Proof::RecoveryCode(text)) => recovery_code(text)?,
            None => {
                return Err(convert::invalid(
                    "code",
                    "a one-time code or a recovery code is required",
                ));
            }
        };
        let wish = SessionRequest {
            proof,
            confirms: false,
            duration_ms: duration_ms(request.session_seconds)?,
            no_limits: request.no_limits,
        };
        let opened = self.open(&context, wish).await?;
        Ok(LogInResponse {
            session_token: opened.token.to_string(),
            expires_unix_ms: opened.session.expires_unix_ms,
            recovery_codes_left: opened.session.recovery_codes_left,
        })
    }

    pub(crate) async fn log_out(
        &self,
        call: Call<LogOutRequest>,
    ) -> Result<LogOutResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        // Authorization has already verified that the call's token belongs to this session.
        let session = context.registration().and_then(|it| it.second_factor?.session);
        let token_digest = session.and_then(|session| session.token_digest);
        let token_digest = token_digest.map_or_else(Vec::new, |digest| digest.to_vec());
        let end = Command::EndSession(log::EndSession { token_digest });
        propose(&self.0, permit, &context, id, end).await?;
        Ok(LogOutResponse {})
    }

    pub(crate) async fn remove(&self, call: Call<RemoveRequest>) -> Result<RemoveResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let thumbprint = managed(&context, &request.thumbprint)?.primary.as_bytes().to_vec();
        let remove = Command::RemoveSecondFactor(log::RemoveSecondFactor { thumbprint });
        propose(&self.0, permit, &context, id, remove).await?;
        Ok(RemoveResponse {})
    }

    pub(crate) async fn get_second_factor_status(
        &self,
        call: Call<GetSecondFactorStatusRequest>,
    ) -> Result<GetSecondFactorStatusResponse, Status> {
        let Call { context, .. } = call;
        Ok(status(&context))
    }
}

/// Returns the status of the caller's second factor. It is empty for callers without a registered certificate.
fn status(context: &CallContext) -> GetSecondFactorStatusResponse {
    let Some(registration) = context.registration() else {
        return GetSecondFactorStatusResponse::default();
    };
    let session = registration.second_factor.as_ref().and_then(|it| it.live(context.at));
    let mut answer = GetSecondFactorStatusResponse {
        enrolled: registration.second_factor.is_some(),
        required: context.registry.second_factor_required(registration.clearance),
        logged_in: session.is_some() && context.brings_token(registration),
        session_expires_unix_ms: session.map_or(0, |session| session.expires.0),
        session_needs_token: session.is_some_and(|session| session.token_digest.is_some()),
        ..GetSecondFactorStatusResponse::default()
    };
    if let Some(record) = context.registry.second_factor(&registration.thumbprint) {
        answer.pending = !record.confirmed;
        answer.recovery_codes_left = rookery_cluster::recovery_codes_left(record);
        if rookery_cluster::lock_left_ms(record, context.at.0) > 0 {
            answer.locked_until_unix_ms = record.locked_until_unix_ms;
        }
    }
    answer
}

/// Returns the certificate whose second factor is changed: the caller's own, or one that the caller may edit.
fn managed<'c>(
    context: &'c CallContext,
    thumbprint: &str,
) -> Result<&'c Arc<rookery_cluster::Certificate>, Status> {
    let own = context.thumbprint().ok_or_else(unexpected_outcome)?;
    let thumbprint = match thumbprint {
        "" => own,
        text => text.parse().map_err(|why| convert::invalid("thumbprint", why))?,
    };
    let (registry, caller, at) = (&context.registry, context.caller(), context.at);
    if registry.primary(&thumbprint) != registry.primary(&own) {
        // Callers that may not edit certificates must not learn which ones exist.
        let operation = ServerOperation::EditCertificate;
        let decided = rookery_authz::decide_server(caller, operation, at, registry.revision);
        decided.map(drop).map_err(|denied| convert::denied(&denied))?;
    }
    let target = registry.certificate_details(&thumbprint);
    let target = target.ok_or_else(|| convert::not_found("certificate", thumbprint))?;
    rookery_cluster::may_manage(registry, caller, target, at).map_err(|it| convert::denied(&it))?;
    Ok(target)
}

/// The credential that the caller presents to open a session.
enum Proof {
    Code(second_factor::Code),
    Recovery([u8; 32]),
}

fn code(text: String) -> Result<Proof, Status> {
    let text = Zeroizing::new(text);
    let code = second_factor::Code::parse(&text);
    code.map(Proof::Code).ok_or_else(|| convert::invalid("code", "must be six digits"))
}

fn recovery_code(text: String) -> Result<Proof, Status> {
    let text = Zeroizing::new(text);
    let digest = second_factor::recovery_digest(&text);
    digest.map(Proof::Recovery).ok_or_else(|| {
        convert::invalid(
            "recovery_code",
            "must be 16 letters and digits, such as ABCD-EFGH-IJKL-MNOP",
        )
    })
}

fn duration_ms(seconds: u64) -> Result<u64, Status> {
    let longest = limits::SESSION_LIFE_MAX.as_secs();
    match seconds {
        0 => Ok(limits::SESSION_LIFE_DEFAULT.as_secs() * 1000),
        seconds if seconds <= longest => Ok(seconds * 1000),
        _ => Err(convert::invalid(
            "session_seconds",
            format!("must be at most {longest} seconds ({} hours)", longest / 3600),
        )),
    }
}

/// The parameters for opening a session.
struct SessionRequest {
    proof: Proof,
    confirms: bool,
    duration_ms: u64,
    no_limits: bool,
}

/// An open session with its token.
struct NewSession {
    token: Zeroizing<String>,
    session: log::OpenedSession,
}

impl Service {
    /// Checks the code and opens a session. Continues if the caller disconnects, because every wrong code must be counted.
    async fn open(
        &self,
        context: &CallContext,
        wish: SessionRequest,
    ) -> Result<NewSession, Status> {
        let holder = context.thumbprint().ok_or_else(unexpected_outcome)?;
        let holder = context.registry.primary(&holder); // The whole entry shares one second factor.
        let (services, deadline) = (Arc::clone(&self.0), context.deadline);
        let work =
            tokio::spawn(async move { open_session(&services, holder, wish, deadline).await });
        work.await.map_err(|why| convert::internal("The code could not be checked", why))?
    }
}

async fn open_session(
    services: &Services,
    holder: Thumbprint,
    wish: SessionRequest,
    deadline: Instant,
) -> Result<NewSession, Status> {
    let _one_at_a_time = services.code_checks.begin(holder).ok_or_else(busy)?;
    // Read the registry only now, so that it includes the result of the previous code check.
    let fresh = services.consensus.freshness.fresh(deadline).await.map_err(convert::status)?;
    let record = in_force(&fresh, &holder, &wish)?;
    let secrets = Secrets::new(&services.consensus, &services.node.sealing);
    let content = secrets.open_factor(&fresh.registry, record)?;
    let Some(proof) = matching(&content, &wish.proof, record, fresh.at)? else {
        return Err(wrong_code(services, &holder, deadline).await);
    };
    let mut random = Zeroizing::new([0; second_factor::TOKEN_BYTES]);
    let (mut token, mut digest) = (Zeroizing::new(String::new()), Vec::new());
    if !wish.no_limits {
        rookery_crypto::random(&mut *random)
            .map_err(|why| convert::internal("The random number generator failed", why))?;
        token = second_factor::token(&random);
        digest.extend(second_factor::token_digest(&token).into_iter().flatten());
    }
    let open = log::OpenSession {
        thumbprint: holder.as_bytes().to_vec(),
        enrolled_revision: record.enrolled_revision,
        confirms: wish.confirms,
        proof: Some(proof),
        duration_ms: wish.duration_ms,
        token_digest: digest,
    };
    let outcome = as_member(services, Command::OpenSession(open), deadline).await?;
    let Outcome::OpenedSession(session) = outcome else { return Err(unexpected_outcome()) };
    Ok(NewSession { token, session })
}

fn busy() -> Status {
    convert::Answer::new(
        Code::ResourceExhausted,
        Reason::CodeCheckUnderWay,
        "Another code for this certificate is being checked, or the node is checking too many codes. Try again.",
    )
    .retry()
    .status()
}

/// Returns the second factor to check the code against. Fails if no code can be accepted, for example because the
/// second factor is locked.
fn in_force<'f>(
    fresh: &'f Fresh,
    holder: &Thumbprint,
    wish: &SessionRequest,
) -> Result<&'f SecondFactorRecord, Status> {
    let record = fresh.registry.second_factor(holder);
    if wish.confirms && record.is_some_and(|record| record.confirmed) {
        let message = "This certificate's second factor is already confirmed. Log in with a code.";
        let (code, reason) = (Code::AlreadyExists, Reason::AlreadyExists);
        return Err(convert::Answer::new(code, reason, message).status());
    }
    let Some(record) = record.filter(|record| record.confirmed != wish.confirms) else {
        let message = "This certificate has no confirmed second factor. Set one up \
             and confirm it with a code.";
        let reason = Reason::SecondFactorNotEnrolled;
        return Err(convert::Answer::new(Code::FailedPrecondition, reason, message).status());
    };
    if rookery_cluster::is_lost(record) {
        let message = "The secret of this second factor was lost when the cluster was recovered. Ask an administrator \
             to remove the second factor and set up a new one.";
        let reason = Reason::SecondFactorLost;
        return Err(convert::Answer::new(Code::FailedPrecondition, reason, message).status());
    }
    match rookery_cluster::lock_left_ms(record, fresh.at.0) {
        0 => Ok(record),
        left => Err(convert::refusal(rookery_cluster::locked(left))),
    }
}

/// Returns the proof to store in the log, or `None` if the code is wrong.
fn matching(
    content: &[u8],
    proof: &Proof,
    record: &SecondFactorRecord,
    at: Timestamp,
) -> Result<Option<open_session::Proof>, Status> {
    let mut kept = FactorSecret::decode(content)
        .map_err(|why| convert::internal("A second factor could not be read", why))?;
    let found = match proof {
        Proof::Code(code) => second_factor::matching_step(&kept.secret, code, at)
            .map(|step| (open_session::Proof::Step(step), step <= record.last_step)),
        Proof::Recovery(digest) => second_factor::recovery_place(digest, &kept.recovery_digests)
            .map(|place| {
                (open_session::Proof::Recovery(place), record.recovery_used.contains(&place))
            }),
    };
    kept.secret.zeroize();
    match found {
        // The code was used before. The state machine would also refuse it, but failing here saves a log entry.
        Some((_, true)) => Err(convert::refusal(rookery_cluster::used())),
        Some((proof, false)) => Ok(Some(proof)),
        None => Ok(None),
    }
}

/// Counts a wrong code cluster-wide before the caller learns that it was wrong.
async fn wrong_code(services: &Services, holder: &Thumbprint, deadline: Instant) -> Status {
    let note = log::NoteWrongCode { thumbprint: holder.as_bytes().to_vec() };
    let noted = match as_member(services, Command::NoteWrongCode(note), deadline).await {
        Ok(outcome) => outcome,
        Err(status) => return status,
    };
    let Outcome::NotedWrongCode(noted) = noted else { return unexpected_outcome() };
    let reason = Reason::SecondFactorWrongCode;
    services.metrics.decided(ServerOperation::TwoFactorLogIn.name(), reason.as_str());
    tracing::info!(thumbprint = ?holder, left = noted.attempts_left, "wrong code");
    let then = match noted.attempts_left {
        0 => format!("The second factor is locked on every node for {LOCK_MINUTES} minutes."),
        left => {
            format!("Attempts left before a {LOCK_MINUTES}-minute lockout: {left}.")
        }
    };
    let message =
        format!("The code is incorrect. Check the clock on your authenticator device. {then}");
    convert::Answer::new(Code::PermissionDenied, reason, message)
        .with("attempts_left", noted.attempts_left)
        .status()
}

const LOCK_MINUTES: u64 = limits::SECOND_FACTOR_LOCK.as_secs() / 60;

/// Proposes a command on behalf of this node.
async fn as_member(
    services: &Services,
    command: Command,
    deadline: Instant,
) -> Result<Outcome, Status> {
    let command = ClusterCommand { command: Some(command) };
    let applied = services.consensus.proposals.propose_as_member(command, deadline).await;
    outcome(applied.map_err(convert::status)?)
}
