//! Shows and replaces node certificates, with live progress.
//!
//! Without scripts, the page reloads itself while a replacement is running. With scripts, it receives the progress as
//! server-sent events ([`live`]).

use std::{collections::BTreeSet, convert::Infallible};

use askama::Template;
use axum::{
    http::StatusCode,
    response::{
        IntoResponse as _, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures::{Stream, stream};
use rookery_proto::security::v1::{
    AbortServerCertificateReplacementRequest, GetServerCertificateReplacementRequest,
    ListServerCertificatesRequest, NewServerCertificate, NodeReplacement,
    ReplaceServerCertificatesRequest, ServerCertificate, ServerCertificateReplacement,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{
    field_error::{self, FieldError},
    state_class,
};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    form::WithFiles,
    limits,
    notice::{self, Notice},
    outcome,
    visit::{Frame, Visit},
    words,
};

const PATH: &str = "/studio/certificates/server";

/// A replacement stops waiting for nodes once an old certificate is this close to expiry (ADR 13).
const LAST_DAYS_MS: i64 = 3 * 24 * 3600 * 1000;

#[derive(Template)]
#[template(path = "certificates/server.html")]
struct ServerPage {
    frame: Frame,
    certificates: Vec<ServerCertificate>,
    progress: Option<Progress>,
    error: Option<FieldError>,
    /// Whether the replacement was skipped because the nodes already use the submitted certificates.
    unchanged: bool,
}

impl ServerPage {
    /// Returns the distinct node names.
    fn nodes(&self) -> BTreeSet<&str> {
        self.certificates.iter().map(|it| it.node_name.as_str()).collect()
    }

    fn class(&self, it: &ServerCertificate) -> &'static str {
        state_class(&it.state)
    }

    fn date(&self, unix_ms: &i64) -> String {
        words::date(*unix_ms)
    }

    fn relative(&self, unix_ms: &i64) -> String {
        words::relative(*unix_ms, self.frame.now())
    }

    fn short<'a>(&self, thumbprint: &'a str) -> &'a str {
        words::short(thumbprint)
    }

    fn has_error(&self, id: &str) -> bool {
        self.error.as_ref().is_some_and(|error| error.id == id)
    }

    fn is_under_way(&self) -> bool {
        self.progress.as_ref().is_some_and(Progress::is_under_way)
    }
}

/// Replacement progress, for both the page and the event stream.
struct Progress {
    frame: Frame,
    it: ServerCertificateReplacement,
    /// The earliest expiry date of the certificates that are being replaced; 0 if unknown.
    first_end: i64,
}

/// The part of the page that is updated live.
#[derive(Template)]
#[template(path = "certificates/progress.html")]
struct Live<'a> {
    progress: &'a Progress,
}

impl Progress {
    fn is_under_way(&self) -> bool {
        matches!(self.it.phase.as_str(), "installing" | "swapping")
    }

    fn class(&self) -> &'static str {
        match self.it.phase.as_str() {
            "finished" => "good",
            "aborted" => "bad",
            _ => "warn",
        }
    }

    fn date(&self, unix_ms: &i64) -> String {
        words::date(*unix_ms)
    }

    fn short<'a>(&self, thumbprint: &'a str) -> &'a str {
        words::short(thumbprint)
    }

    /// Returns whether nodes may already be switching to the new certificates. The replacement can then no longer be cancelled.
    fn is_swapping(&self) -> bool {
        self.it.phase == "swapping"
    }

    /// Returns the number of completed steps. There are two for each node.
    fn done(&self) -> usize {
        let steps = |node: &NodeReplacement| {
            usize::from(node.installed_unix_ms != 0) + usize::from(node.swapped_unix_ms != 0)
        };
        self.it.nodes.iter().map(steps).sum()
    }

    fn steps(&self) -> usize {
        2 * self.it.nodes.len()
    }

    /// Returns a node's progress and the CSS class for its badge.
    fn step(&self, node: &NodeReplacement) -> (&'static str, &'static str) {
        match (node.swapped_unix_ms, node.installed_unix_ms) {
            _ if self.it.phase == "aborted" => ("cancelled", ""),
            (0, 0) => ("not confirmed", "warn"),
            (0, _) if self.is_swapping() => ("switching", "warn"),
            (0, _) => ("installed", ""),
            (_, _) => ("in use", "good"),
        }
    }

    /// Returns what the replacement is waiting for.
    fn waits_for(&self) -> String {
        let names = |waited: fn(&NodeReplacement) -> bool| -> String {
            let nodes = self.it.nodes.iter().filter(|node| waited(node));
            nodes.map(|node| node.node_name.as_str()).collect::<Vec<_>>().join(", ")
        };
        if self.is_swapping() {
            return format!(
                "Waiting for {} to use the new certificate. The old ones are trusted until then.",
                names(|node| node.swapped_unix_ms == 0)
            );
        }
        if self.it.not_before_unix_ms > self.frame.now() {
            return format!(
                "The new certificate is valid from {} UTC. The nodes will switch to it at that time.",
                words::date(self.it.not_before_unix_ms)
            );
        }
        match names(|node| node.installed_unix_ms == 0).as_str() {
            "" => "All nodes have the new certificate and are about to switch.".to_owned(),
            missing => format!("Waiting for {missing} to install the new certificate."),
        }
    }

    /// Returns when the replacement stops waiting for nodes.
    fn deadline(&self) -> String {
        words::date(self.first_end.saturating_sub(LAST_DAYS_MS))
    }

    fn has_deadline(&self) -> bool {
        self.first_end != 0 && self.it.phase == "installing" && !self.it.immediately
    }
}

/// Loads the nodes' certificates and the latest replacement.
async fn state(
    calls: &Calls,
    frame: &Frame,
) -> Result<(Vec<ServerCertificate>, Option<Progress>), Status> {
    let mut servers = calls.server_certificates();
    let listed = servers.list_server_certificates(ListServerCertificatesRequest {}).await?;
    let request = GetServerCertificateReplacementRequest {};
    let found = servers.get_server_certificate_replacement(request).await?.into_inner();
    let certificates = listed.into_inner().certificates;
    let progress = found.replacement.map(|it| {
        let concerned = |certificate: &&ServerCertificate| {
            certificate.in_force && it.nodes.iter().any(|node| node.node_id == certificate.node_id)
        };
        let ends = certificates.iter().filter(concerned).map(|it| it.not_after_unix_ms);
        Progress { frame: frame.clone(), first_end: ends.min().unwrap_or(0), it }
    });
    Ok((certificates, progress))
}

/// `GET /studio/certificates/server`.
pub(crate) async fn page(visit: Visit) -> Answer {
    shown(visit.calls, visit.frame, None, &[], false).await
}

/// Renders the server certificate page. `files` holds the target node of each uploaded file.
async fn shown(
    calls: Calls,
    frame: Frame,
    form_error: Option<Status>,
    files: &[String],
    unchanged: bool,
) -> Answer {
    let found = state(&calls, &frame).await;
    let (certificates, progress) = found.map_err(|error| match &form_error {
        // If the page also fails to load, show the original error.
        Some(status) => {
            ErrorPage::with_error(&frame, status, outcome::FormError::of(&frame, status, ""))
        }
        None => ErrorPage::before_change(&frame)(error),
    })?;
    let code = form_error.as_ref().map_or(StatusCode::OK, field_error::code);
    let form_error = form_error.map(|status| FieldError::of_files(&status, files));
    Ok(answer::page_with(
        code,
        &ServerPage { frame, certificates, progress, error: form_error, unchanged },
    ))
}

/// Returns the selected files with their passwords. Each is for one node, or for all nodes if the node name is empty.
fn chosen(form: &mut WithFiles) -> Vec<NewServerCertificate> {
    let files = std::mem::take(&mut form.files).into_iter();
    let new = files.filter_map(|(field, mut content)| {
        let node = match field.strip_prefix("file:") {
            Some(node) => node,
            None if field == "file" => "",
            None => return None,
        };
        let password = match node {
            "" => form.take("password"),
            node => form.take(&format!("password:{node}")),
        };
        let content = std::mem::take(&mut *content);
        Some(NewServerCertificate { node: node.to_owned(), content, password })
    });
    new.collect()
}

/// `POST /studio/certificates/server`: starts a replacement on all nodes, with either a shared certificate or one per
/// node.
pub(crate) async fn replace(visit: Visit, mut form: WithFiles) -> Answer {
    let Visit { calls, frame } = visit;
    let certificates = chosen(&mut form);
    let nodes: Vec<String> = certificates.iter().map(|it| it.node.clone()).collect();
    let request = ReplaceServerCertificatesRequest {
        certificates,
        force: !form.take("force").is_empty(),
        immediately: !form.take("immediately").is_empty(),
        supersede: !form.take("supersede").is_empty(),
        confirm_untrusted: !form.take("confirm_untrusted").is_empty(),
        request_id: String::new(),
    };
    match calls.server_certificates().replace_server_certificates(request).await {
        Ok(response) if response.get_ref().unchanged => shown(calls, frame, None, &[], true).await,
        Ok(_started) => Ok(notice::done(PATH, Notice::ReplacementStarted, "")),
        Err(status) => shown(calls, frame, Some(status), &nodes, false).await,
    }
}

/// `POST /studio/certificates/server/abort`.
pub(crate) async fn abort(visit: Visit) -> Answer {
    let Visit { calls, frame } = visit;
    let request = AbortServerCertificateReplacementRequest { request_id: String::new() };
    match calls.server_certificates().abort_server_certificate_replacement(request).await {
        Ok(_aborted) => Ok(notice::done(PATH, Notice::ReplacementCancelled, "")),
        Err(status) => shown(calls, frame, Some(status), &[], false).await,
    }
}

/// `GET /studio/certificates/server/live`: sends the progress whenever it changes (server-sent events, WHATWG HTML 9.2).
///
/// Each poll rechecks permissions. The stream ends when a call is rejected, when the replacement finishes, or after
/// [`limits::STUDIO_STREAM_LIFE`]. The `ended` event tells the page to reload.
pub(crate) async fn live(visit: Visit) -> Answer {
    let Visit { calls, frame } = visit;
    state(&calls, &frame).await.map_err(ErrorPage::on(&frame))?;
    let watch = Watch {
        calls,
        frame,
        last: String::new(),
        until: Instant::now() + limits::STUDIO_STREAM_LIFE,
        ended: false,
    };
    Ok(Sse::new(events(watch)).keep_alive(KeepAlive::default()).into_response())
}

/// The state of a progress stream.
struct Watch {
    calls: Calls,
    frame: Frame,
    /// The last text that was sent.
    last: String,
    until: Instant,
    ended: bool,
}

fn events(watch: Watch) -> impl Stream<Item = Result<Event, Infallible>> {
    stream::unfold(watch, |mut watch| async move {
        if watch.ended {
            return None;
        }
        let event = watch.next().await;
        Some((Ok(event), watch))
    })
}

impl Watch {
    /// Waits for the next progress update, or returns the final event if the stream is ending.
    async fn next(&mut self) -> Event {
        while Instant::now() < self.until {
            let Ok((_, Some(progress))) = state(&self.calls, &self.frame).await else { break };
            let text = Live { progress: &progress }.render().unwrap_or_default();
            if text != self.last {
                self.last.clone_from(&text);
                return Event::default().data(text);
            }
            if !progress.is_under_way() {
                break;
            }
            sleep(limits::STUDIO_LOOK_PAUSE).await;
        }
        self.ended = true;
        Event::default().event("ended").data("reload")
    }
}

#[cfg(test)]
mod tests {
    use zeroize::Zeroizing;

    use super::*;

    fn node(name: &str, installed: i64, swapped: i64) -> NodeReplacement {
        NodeReplacement {
            node_name: name.to_owned(),
            installed_unix_ms: installed,
            swapped_unix_ms: swapped,
            ..NodeReplacement::default()
        }
    }

    #[test]
    fn files_are_assigned_to_nodes_by_field_name() {
        let mut form = WithFiles::default();
        for (field, password) in [("file", "password"), ("file:n2", "password:n2"), ("other", "x")]
        {
            form.files.insert(field.to_owned(), Zeroizing::new(field.as_bytes().to_vec()));
            form.fields.insert(password.to_owned(), format!("of {field}"));
        }
        let new = chosen(&mut form);
        let found: Vec<_> =
            new.iter().map(|it| (it.node.as_str(), it.content.as_slice(), &*it.password)).collect();
        assert_eq!(found, [("", &b"file"[..], "of file"), ("n2", &b"file:n2"[..], "of file:n2")]);
        assert!(chosen(&mut form).is_empty(), "nothing was chosen");
    }

    #[test]
    fn every_phase_says_what_it_waits_for() {
        let check = |phase: &str,
                     not_before: i64,
                     nodes: &[NodeReplacement],
                     words: &str,
                     steps: &[&str]| {
            let it = ServerCertificateReplacement {
                phase: phase.to_owned(),
                nodes: nodes.to_vec(),
                not_before_unix_ms: not_before,
                ..ServerCertificateReplacement::default()
            };
            let progress = Progress { frame: Frame::for_tests(), it, first_end: 0 };
            assert!(progress.waits_for().contains(words), "{}", progress.waits_for());
            let found: Vec<_> = nodes.iter().map(|node| progress.step(node).0).collect();
            assert_eq!(found, steps);
        };
        let (n1, n2) = (node("n1", 5, 0), node("n2", 0, 0));
        check(
            "installing",
            0,
            &[n1.clone(), n2.clone()],
            "for n2 to install",
            &["installed", "not confirmed"],
        );
        check(
            "installing",
            i64::MAX,
            &[n1.clone(), n2.clone()],
            "valid from",
            &["installed", "not confirmed"],
        );
        check("installing", 0, std::slice::from_ref(&n1), "All nodes have", &["installed"]);
        let (n1, n3) = (node("n1", 5, 6), node("n3", 5, 0));
        let swapping = ["in use", "not confirmed", "switching"];
        check("swapping", 0, &[n1.clone(), n2.clone(), n3], "for n2, n3 to use", &swapping);
        check("aborted", 0, &[n1, n2], "", &["cancelled", "cancelled"]);
    }
}
