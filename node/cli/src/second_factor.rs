//! `rookery second-factor`: manages authenticator codes and login sessions.

use std::{
    io::{IsTerminal as _, Read as _},
    time::Duration,
};

use clap::{Args, Subcommand};
use rookery_client::{
    Context, Session as SessionToken,
    proto::security::v1::{self as proto, log_in_request},
};
use zeroize::Zeroizing;

use super::{
    Action, CommandError, Result, Row, Session,
    certificate_ref::CertificateRef,
    duration,
    output::{Format, time},
};

/// Maximum length of a code in bytes.
const CODE_BYTES_MAX: u64 = 256;

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Create a second factor for a certificate; its secret is shown once
    Enrol {
        /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits) [default: your own certificate]
        certificate: Option<CertificateRef>,
    },
    /// Activate your second factor with an authenticator code and log in
    Confirm {
        /// Current code from your authenticator app
        code: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// Log in with a code; the session is valid on all nodes
    Login {
        /// Read the code from standard input
        #[arg(long)]
        code_stdin: bool,
        /// Use a recovery code instead of an authenticator code
        #[arg(long)]
        recovery: bool,
        #[command(flatten)]
        limits: Limits,
    },
    /// End your session on all nodes
    Logout,
    /// Show your second-factor and session status
    Status,
    /// Remove a certificate's second factor
    Remove {
        /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits) [default: your own certificate]
        certificate: Option<CertificateRef>,
    },
}

/// Session limits.
#[derive(Debug, Args)]
pub(super) struct Limits {
    /// Session duration, at most 24h [default: 2h]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    duration: Option<Duration>,
    /// Do not require a session token: the certificate alone grants access until the session ends
    #[arg(long)]
    no_limits: bool,
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Enrol { certificate } => enrol(session, certificate).await,
            Self::Confirm { code, limits } => {
                let context = session.context()?;
                let request = proto::ConfirmRequest {
                    code,
                    session_seconds: limits.duration.map_or(0, |it| it.as_secs()),
                    no_limits: limits.no_limits,
                    request_id: String::new(),
                };
                let answer = session.client_of(&context)?.confirm(request).await?;
                logged_in(session, &context, answer.session_token, answer.expires_unix_ms, None)
            }
            Self::Login { code_stdin, recovery, limits } => {
                let code = read_code(code_stdin, recovery)?.to_string();
                login(session, code, recovery, &limits).await
            }
            Self::Logout => logout(session).await,
            Self::Status => {
                let request = proto::GetSecondFactorStatusRequest {};
                let status = session.client()?.get_second_factor_status(request).await?;
                session.out.one("logged_in", &status_row(&status))
            }
            Self::Remove { certificate } => remove(session, certificate).await,
        }
    }
}

async fn enrol(session: &mut Session, certificate: Option<CertificateRef>) -> Result<()> {
    let client = session.client()?;
    let thumbprint = match certificate {
        Some(certificate) => certificate.resolve(&client).await?.to_string(),
        None => String::new(),
    };
    let request = proto::EnrolRequest { thumbprint, request_id: String::new() };
    let made = client.enrol(request).await?;
    let row = Row::new()
        .with("uri", made.uri)
        .with("secret", made.secret_base32)
        .with("recovery_codes", made.recovery_codes);
    let row = match session.out.format {
        Format::Json | Format::Jsonl | Format::Yaml => row.with("qr", made.qr_text),
        Format::Table | Format::Wide | Format::Name => {
            session.out.line(&made.qr_text)?;
            row
        }
    };
    session.out.one("secret", &row)?;
    super::message(
        "Scan the QR code or enter the secret, and save the recovery codes: they will not be \
         shown again. To activate the second factor, the certificate holder must run: rookery \
         second-factor confirm CODE",
    );
    Ok(())
}

async fn login(session: &mut Session, code: String, recovery: bool, limits: &Limits) -> Result<()> {
    let context = session.context()?;
    let proof = match recovery {
        true => log_in_request::Proof::RecoveryCode(code),
        false => log_in_request::Proof::Code(code),
    };
    let request = proto::LogInRequest {
        proof: Some(proof),
        session_seconds: limits.duration.map_or(0, |it| it.as_secs()),
        no_limits: limits.no_limits,
        request_id: String::new(),
    };
    let answer = session.client_of(&context)?.log_in(request).await?;
    let left = answer.recovery_codes_left;
    if recovery && left <= 2 {
        super::message(&format!("{left} recovery codes left. Create a new second factor soon"));
    }
    logged_in(session, &context, answer.session_token, answer.expires_unix_ms, Some(left))
}

/// Stores the session token next to the context. If the context has no folder, prints the token for `ROOKERY_SESSION`.
fn logged_in(
    session: &mut Session,
    context: &Context,
    token: String,
    expires_unix_ms: i64,
    recovery_codes_left: Option<u32>,
) -> Result<()> {
    let token = Zeroizing::new(token);
    let mut row = Row::new().with("logged_in", true).with("expires", time(expires_unix_ms));
    if let Some(left) = recovery_codes_left {
        row = row.with("recovery_codes_left", left);
    }
    match &context.folder {
        // The new session has no token, so delete the stored one, which is no longer valid.
        Some(folder) if token.is_empty() => SessionToken::forget(folder)?,
        Some(folder) => SessionToken::new(&token, expires_unix_ms).keep(folder)?,
        None if token.is_empty() => {}
        None => {
            super::message(
                "The session cannot be saved because this context is not stored in a folder. Set ROOKERY_SESSION to \
                 the session token.",
            );
            row = row.with("session", token.as_str());
        }
    }
    session.out.one("logged_in", &row)
}

async fn logout(session: &mut Session) -> Result<()> {
    let context = session.context()?;
    let request = proto::LogOutRequest { request_id: String::new() };
    session.client_of(&context)?.log_out(request).await?;
    if let Some(folder) = &context.folder {
        SessionToken::forget(folder)?;
    }
    session.out.one("logged_in", &Row::new().with("logged_in", false))
}

async fn remove(session: &mut Session, certificate: Option<CertificateRef>) -> Result<()> {
    let context = session.context()?;
    let client = session.client_of(&context)?;
    let (whose, named) = match certificate {
        Some(it) => (it.resolve(&client).await?.to_string(), format!("certificate {it}")),
        None => (context.thumbprint(), "your own certificate".to_owned()),
    };
    session.confirm(Action::Remove, &format!("the second factor of {named}"))?;
    let request = proto::RemoveRequest { thumbprint: whose.clone(), request_id: String::new() };
    client.remove(request).await?;
    if let Some(folder) = context.folder.as_ref().filter(|_| whose == context.thumbprint()) {
        SessionToken::forget(folder)?;
    }
    session.out.one("thumbprint", &Row::new().with("thumbprint", whose).with("removed", true))
}

fn status_row(status: &proto::GetSecondFactorStatusResponse) -> Row {
    let moment = |unix_ms: i64| match unix_ms {
        0 => serde_json::Value::Null,
        unix_ms => time(unix_ms),
    };
    Row::new()
        .with("enrolled", status.enrolled)
        .with("pending", status.pending)
        .with("required", status.required)
        .with("logged_in", status.logged_in)
        .with("session_expires", moment(status.session_expires_unix_ms))
        .with("session_needs_token", status.session_needs_token)
        .with("recovery_codes_left", status.recovery_codes_left)
        .with("locked_until", moment(status.locked_until_unix_ms))
}

/// Reads a code. It is never a command-line argument, because other users of the machine can read those.
fn read_code(from_stdin: bool, recovery: bool) -> Result<Zeroizing<String>> {
    if from_stdin {
        let mut text = Zeroizing::new(String::new());
        let read = std::io::stdin().take(CODE_BYTES_MAX).read_to_string(&mut text);
        read.map_err(|e| CommandError::usage(format!("cannot read standard input: {e}")))?;
        return Ok(Zeroizing::new(text.trim().to_owned()));
    }
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Err(CommandError::usage(
            "cannot prompt for a code without a terminal. Use --code-stdin",
        ));
    }
    let prompt = if recovery { "Recovery code" } else { "Authenticator code" };
    let typed: String = dialoguer::Input::new()
        .with_prompt(prompt)
        .interact_text()
        .map_err(|e| CommandError::unexpected(e.to_string()))?;
    Ok(Zeroizing::new(typed))
}
