//! Flash messages: after a successful change, the next page says what was done.
//!
//! 1. The response to the form sets a cookie with the kind of change and the name of the changed object ([`done`]).
//! 2. The browser follows the redirect, and the next page shows the message ([`read`]).
//! 3. That page removes the cookie ([`remove`]), so that a reload does not show the message again.
//!
//! Using a cookie instead of a query parameter means that a crafted link cannot display a fake success message.

use axum::{
    http::{HeaderMap, header},
    response::Response,
};

use super::{answer, cookie};

const COOKIE: &str = "__Host-rookery-notice";

/// Cookie lifetime, in case no page clears it.
const SECONDS: i64 = 60;

/// Maximum length of a name in a notice.
const NAME_CHARS_MAX: usize = 128;

/// Defines one notice per line: its name in the cookie, and its message with `{}` as the object name placeholder.
macro_rules! notices {
    ($($name:ident $text:literal;)+) => {
        /// A change that succeeded.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Notice {
            $(#[doc = $text] $name,)+
        }

        impl Notice {
            #[cfg(test)]
            const ALL: &'static [Self] = &[$(Self::$name,)+];

            fn code(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }

            fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }

            fn of(code: &str) -> Option<Self> {
                match code {
                    $(stringify!($name) => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

notices! {
    CertificateSaved "Certificate “{}” saved.";
    CertificateEnabled "Certificate “{}” enabled.";
    CertificateDisabled "Certificate “{}” disabled. Its connections were closed.";
    CertificateDeleted "Certificate “{}” deleted.";
    SecondFactorActivated "Second factor activated.";
    SecondFactorRemoved "Second factor removed for “{}”.";
    ReplacementStarted "Server certificate replacement started.";
    ReplacementCancelled "Server certificate replacement cancelled.";
    DatabaseCreated "Database “{}” created.";
    DatabaseEnabled "Database “{}” enabled.";
    DatabaseDisabled "Database “{}” disabled.";
    DatabaseDeleted "Database “{}” deleted.";
    DatabaseRestored "Database “{}” restored.";
    DatabaseDestroyed "Database “{}” destroyed.";
    OperationCancelled "Operation cancelled.";
    OperationEnded "The operation had already ended.";
    SubscriptionSaved "Subscription “{}” saved.";
    SubscriptionEnabled "Subscription “{}” enabled.";
    SubscriptionDisabled "Subscription “{}” disabled.";
    SubscriptionDeleted "Subscription “{}” deleted.";
    ConnectionStringSaved "Connection string “{}” saved.";
    ClusterConnectionSaved "Connection string “{}” saved. Download its certificate, and register it at the destination with Read/Write access to that database.";
    ConnectionStringDeleted "Connection string “{}” deleted.";
    ConnectionTested "This node connected and logged in with “{}”.";
    ScheduleSaved "Schedule “{}” saved.";
    ScheduleDeleted "Schedule “{}” deleted.";
    BackupRequested "Backup requested from schedule “{}”.";
    TaskSaved "Task “{}” saved.";
    TaskReset "Task “{}” reset. It starts again with the first document.";
    TaskDeleted "Task “{}” deleted.";
    TaskEnabled "Task “{}” enabled.";
    TaskDisabled "Task “{}” disabled.";
    TaskRetried "Task “{}” is being retried.";
    RestoreStarted "Restore started.";
    MigrationStarted "Migration started.";
    VerificationStarted "Verification started.";
    RestoreCancelled "The restore was cancelled, unless it had already ended.";
    AccessSaved "Access for “{}” saved.";
    DocumentSaved "Document “{}” saved.";
    DocumentDeleted "Document “{}” deleted.";
    DocumentsDeleted "{} deleted.";
    DocumentRestored "Document “{}” restored.";
    HistoryDeleted "History of “{}” deleted.";
    AttachmentSaved "Attachment “{}” saved.";
    AttachmentDeleted "Attachment “{}” deleted.";
    CounterSaved "Counter “{}” updated.";
    CounterDeleted "Counter “{}” deleted.";
    SettingsSaved "Settings for “{}” saved.";
    ClientConfigurationSaved "Client configuration saved.";
    ConflictResolved "Conflict of “{}” resolved.";
    IndexSaved "Index “{}” saved.";
    IndexStopped "Build of index “{}” stopped.";
    IndexStarted "Build of index “{}” started.";
    IndexesStopped "All index builds stopped.";
    IndexesStarted "All index builds started.";
    IndexDisabled "Index “{}” disabled.";
    IndexEnabled "Index “{}” enabled.";
    IndexReset "Index “{}” reset.";
    IndexDeleted "Index “{}” deleted.";
    IndexUnchanged "Nothing was changed, because the action no longer applies. The current state is shown below.";
    LogLevelSet "Log level changed.";
    LogLevelUnconfirmed "The change was sent, but these nodes did not confirm it: {}.";
    ObserverSuspended "Observer suspended.";
    ObserverResumed "Observer resumed.";
    ElectionTimeoutSaved "Election timeout saved. Restart the nodes, one at a time, to apply it.";
    OutboundRuleSaved "Outbound rule for “{}” saved.";
    OutboundRuleRemoved "Outbound rule for “{}” removed.";
    BackupRetentionSaved "Backups are now kept for at least {}.";
    ContractSaved "Support contract activated.";
    ContractRemoved "Support contract removed.";
    LimitsSaved "Limits saved.";
    NodePromoted "Node “{}” promoted. It becomes a voter when it has caught up.";
    NodeDemoted "Node “{}” demoted to learner.";
    LeaderChanged "Node “{}” is now the leader.";
    NodeRemoved "Node “{}” removed from the cluster.";
    TokenRevoked "Join token revoked.";
}

/// Redirects to `path` and shows a success notice there.
pub(crate) fn done(path: &str, notice: Notice, name: &str) -> Response {
    let mut response = answer::see(path);
    let name: String = name.chars().take(NAME_CHARS_MAX).collect();
    let value = format!("{}.{}", notice.code(), hex::encode(name));
    if let Some(cookie) = cookie::write(COOKIE, &value, SECONDS) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}

/// Returns the notice text from the request cookie.
pub(crate) fn read(headers: &HeaderMap) -> Option<String> {
    let (code, name) = cookie::read(headers, COOKIE)?.split_once('.')?;
    let name = String::from_utf8(hex::decode(name).ok()?).ok()?;
    Some(Notice::of(code)?.text().replace("{}", &name))
}

/// Removes the notice cookie if the response is a page.
pub(crate) fn remove(request: &HeaderMap, response: &mut Response) {
    let kind = response.headers().get(header::CONTENT_TYPE);
    let is_page = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    if is_page
        && cookie::read(request, COOKIE).is_some()
        && let Some(cookie) = cookie::write(COOKIE, "", 0)
    {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::http::HeaderValue;

    use super::*;

    fn shown(cookies: &str) -> Option<String> {
        let headers = [(header::COOKIE, HeaderValue::from_str(cookies).unwrap())];
        read(&headers.into_iter().collect())
    }

    #[test]
    fn the_next_page_shows_each_notice_with_any_name() {
        for notice in Notice::ALL {
            for name in ["alice", "Zoë; a=b, \"c\"\r\n", "", "{}"] {
                let response = done("/studio", *notice, name);
                let set = response.headers()[header::SET_COOKIE].to_str().unwrap();
                let expected = notice.text().replace("{}", name);
                assert_eq!(shown(set.split("; ").next().unwrap()), Some(expected), "{set}");
            }
        }
        let long = done("/studio", Notice::DocumentSaved, &"ü".repeat(10_000));
        assert!(long.headers()[header::SET_COOKIE].len() < 2_000);
    }

    #[test]
    fn other_cookies_show_nothing() {
        for cookies in [
            "",
            "__Host-rookery-notice=",
            "__Host-rookery-notice=You%20won.",
            "__Host-rookery-notice=CertificateDeleted",
            "__Host-rookery-notice=CertificateDeleted.ff",
            "__Host-rookery-notice=CertificateDeleted.alice",
            "rookery-notice=CertificateDeleted.61",
        ] {
            assert_eq!(shown(cookies), None, "{cookies}");
        }
    }
}
