//! Errors as problem details (RFC 9457), with the reason and the metadata of the gRPC status.

use std::collections::BTreeMap;

use axum::{body::Body, response::Response};
use http::{HeaderName, HeaderValue, StatusCode, header};
use rookery_edge::{convert, metrics::code_name};
use rookery_proto::Reason;
use serde_json::json;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

pub(crate) const MEDIA_TYPE: &str = "application/problem+json";

/// A failed request.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    cause: Status,
    header: Option<(HeaderName, HeaderValue)>,
}

impl From<Status> for Problem {
    fn from(cause: Status) -> Self {
        Self { status: http_status(&cause), cause, header: None }
    }
}

impl Problem {
    /// Returns the error for an invalid part of a request, for which HTTP has a status of its own.
    pub(crate) fn invalid(status: StatusCode, part: &str, why: &str) -> Self {
        Self { status, cause: convert::invalid(part, why), header: None }
    }

    /// Converts the error of a request that has `If-Match` or `If-None-Match`.
    pub(crate) fn conditional(cause: Status) -> Self {
        if reason(&cause) == Reason::Concurrency {
            return Self { status: StatusCode::PRECONDITION_FAILED, cause, header: None };
        }
        Self::from(cause)
    }

    pub(crate) fn with_header(self, name: HeaderName, value: Option<HeaderValue>) -> Self {
        Self { header: value.map(|value| (name, value)), ..self }
    }

    /// Returns the problem details on one line.
    pub(crate) fn json(&self) -> String {
        let info = self.cause.get_details_error_info();
        let metadata: BTreeMap<String, String> =
            info.into_iter().flat_map(|it| it.metadata).collect();
        let mut problem = json!({
            "title": self.status.canonical_reason(),
            "status": self.status.as_u16(),
            "detail": self.cause.message(),
            "reason": reason(&self.cause),
            "code": code_name(self.cause.code()),
            "metadata": metadata,
        });
        let violations = self.cause.get_details_bad_request().map(|it| it.field_violations);
        if let Some(violation) = violations.and_then(|all| all.into_iter().next()) {
            problem["field"] = json!(violation.field);
        }
        problem.to_string()
    }

    pub(crate) fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.json() + "\n"));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        if let Some(delay) = self.cause.get_details_retry_info().and_then(|it| it.retry_delay) {
            let seconds = delay.as_secs() + u64::from(delay.subsec_nanos() > 0);
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            // This status requires a challenge, and no scheme is registered for client certificates.
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("ClientCertificate"));
        }
        if let Some((name, value)) = self.header {
            headers.insert(name, value);
        }
        response
    }
}

fn reason(status: &Status) -> String {
    let info = status.get_details_error_info();
    info.map_or_else(|| code_name(status.code()).to_owned(), |info| info.reason)
}

fn http_status(status: &Status) -> StatusCode {
    let is = |expected: Reason| reason(status) == expected;
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::Cancelled => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::FailedPrecondition
            if is(Reason::SecondFactorRequired) || is(Reason::SecondFactorNotEnrolled) =>
        {
            StatusCode::FORBIDDEN
        }
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => StatusCode::CONFLICT,
        Code::ResourceExhausted if is(Reason::MessageTooLarge) => StatusCode::PAYLOAD_TOO_LARGE,
        Code::ResourceExhausted if is(Reason::DatabaseFull) || is(Reason::DiskFull) => {
            StatusCode::INSUFFICIENT_STORAGE
        }
        Code::ResourceExhausted if status.get_details_retry_info().is_some() => {
            StatusCode::TOO_MANY_REQUESTS
        }
        Code::ResourceExhausted => StatusCode::UNPROCESSABLE_ENTITY,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Ok | Code::Unknown | Code::Unimplemented | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

#[cfg(test)]
mod tests {
    use rookery_edge::convert::Answer;

    use super::*;

    fn answer(reason: Reason) -> Answer {
        Answer::new(reason.refusal_code(), reason, "Why.")
    }

    #[test]
    fn status_depends_on_code_and_reason() {
        for (reason, expected) in [
            (Reason::CertificateUnknown, 401),
            (Reason::DatabaseAccessDenied, 403),
            (Reason::SecondFactorRequired, 403),
            (Reason::Concurrency, 409),
            (Reason::PatchTestFailed, 409),
            (Reason::MessageTooLarge, 413),
            (Reason::LimitExceeded, 422),
            (Reason::DatabaseFull, 507),
        ] {
            assert_eq!(http_status(&answer(reason).status()).as_u16(), expected, "{reason}");
        }
        for (reason, expected) in [(Reason::Concurrency, 412), (Reason::UniqueViolation, 409)] {
            assert_eq!(Problem::conditional(answer(reason).status()).status.as_u16(), expected);
        }
    }

    #[test]
    fn problem_has_all_details_of_the_status() {
        let status =
            answer(Reason::RateLimited).with("limit", "calls").field("id").retry().status();
        let problem = Problem::from(status);
        let expected = r#"{"title":"Too Many Requests","status":429,"detail":"Why.","reason":"RATE_LIMITED","code":"RESOURCE_EXHAUSTED","metadata":{"limit":"calls"},"field":"id"}"#;
        assert_eq!(problem.json(), expected);
        assert_eq!(problem.into_response().headers()[header::RETRY_AFTER], "1");
    }
}
