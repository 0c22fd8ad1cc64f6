//! Sessions for certificates with a second factor: the login page, and the redirect back.
//!
//! The API opens and closes sessions. The browser keeps the token in a cookie that no script can read, and that it
//! never sends with requests from other sites ([`session_cookie`]).
//!
//! 1. A page that needs a session redirects here, with the requested URL ([`ask`]).
//! 2. The code is sent to the API, which counts failed attempts ([`submit`]).
//! 3. The response sets the cookie and redirects back, but only to paths under `/studio` ([`back`]).

use askama::Template;
use axum::{
    extract::Query,
    http::{HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    response::Response,
};
use rookery_proto::security::v1::{
    GetSecondFactorStatusRequest, GetSecondFactorStatusResponse, LogInRequest, LogOutRequest,
    log_in_request::Proof,
};
use serde::Deserialize;
use tonic::Status;

use super::{
    answer,
    areas::HOME,
    contract::session_cookie,
    form_body::FormBody,
    menu::Entry,
    second_factor, selection,
    visit::{self, Arrival},
    words,
};

/// The path of the login page.
pub(crate) const PATH: &str = "/studio/log-in";

/// Maximum length of the post-login redirect URL.
const BACK_BYTES_MAX: usize = 2048;

/// The session lengths that the form offers, in minutes. The API defines the maximum.
const LENGTHS: [(&str, &str); 4] =
    [("30", "30 minutes"), ("120", "2 hours"), ("480", "8 hours"), ("1440", "1 day")];

/// The query parameters for the login page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LogInQuery {
    /// The URL to return to.
    to: String,
    /// Why the page is shown: `change` if a change needs a session, `out` after a logout, otherwise empty.
    why: String,
}

#[derive(Template)]
#[template(path = "log-in.html")]
struct Page {
    style: String,
    icon: String,
    title: &'static str,
    name: String,
    to: String,
    why: String,
    error: Option<String>,
    locked_until: Option<String>,
    recovery_codes_left: String,
    lengths: [(&'static str, &'static str); 4],
    length: String,
}

/// Redirects users without a session to the login page.
///
/// Browsers do not send the session cookie if the request comes from another site (SameSite=Strict). The user may still
/// be logged in, so the response is a page that requests the same URL again, this time with the cookie.
pub(crate) fn ask(parts: &Parts) -> Response {
    let site = parts.headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
    let reads = matches!(parts.method, Method::GET | Method::HEAD);
    let here = parts.uri.path_and_query().map_or(HOME, |it| it.as_str());
    if !reads {
        let to = area(&parts.uri);
        return answer::see(&format!(
            "{PATH}{}",
            words::query(&[("to", to.as_str()), ("why", "change")])
        ));
    }
    if matches!(site, Some(b"cross-site" | b"same-site")) {
        let (style, _, icon) = answer::files();
        return answer::page_with(
            StatusCode::OK,
            &ReloadPage { style, icon, title: "Loading", to: back(here).to_owned() },
        );
    }
    answer::see(&format!("{PATH}{}", words::query(&[("to", here)])))
}

#[derive(Template)]
#[template(path = "again.html")]
struct ReloadPage {
    style: String,
    icon: String,
    title: &'static str,
    to: String,
}

/// Returns the URL of the menu entry that `uri` belongs to, with the same database.
pub(crate) fn area(uri: &Uri) -> String {
    if uri.path().starts_with(second_factor::PATH) {
        return second_factor::PATH.to_owned();
    }
    let page = Entry::of(uri.path()).map_or(HOME, |entry| entry.page);
    format!("{page}{}", words::query(&[("db", &selection::requested(uri))]))
}

/// Returns the post-login redirect target: the requested URL if it is within the Studio, otherwise the home page.
fn back(to: &str) -> &str {
    let path = to.split('?').next().unwrap_or_default();
    let below = path == HOME || path.starts_with("/studio/");
    // Allow only characters that are valid in a path or query (RFC 3986, 3.3 and 3.4). Browsers do not interpret any of
    // them as a slash or remove them, and none of them can split a header.
    let plain = to
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._~/?%&=+:@!$'()*,;".contains(&byte));
    let climbs = path.split('/').any(|part| {
        let part = part.to_ascii_lowercase().replace("%2e", ".");
        part == "." || part == ".."
    });
    let loops = path == PATH || path == "/studio/log-out";
    if to.len() <= BACK_BYTES_MAX && below && plain && !climbs && !loops { to } else { HOME }
}

/// `GET /studio/log-in?to=`.
pub(crate) async fn form(arrival: Arrival, Query(request): Query<LogInQuery>) -> Response {
    let status = match status(&arrival).await {
        Ok(status) => status,
        Err(refused) => return failed(&refused),
    };
    if !status.enrolled && status.required {
        return answer::see(second_factor::PATH);
    }
    if status.logged_in || !status.enrolled {
        return answer::see(back(&request.to));
    }
    page(&arrival, &request, &status, None)
}

async fn status(arrival: &Arrival) -> Result<GetSecondFactorStatusResponse, Status> {
    let request = GetSecondFactorStatusRequest {};
    Ok(arrival.calls.second_factor().get_second_factor_status(request).await?.into_inner())
}

fn page(
    arrival: &Arrival,
    request: &LogInQuery,
    status: &GetSecondFactorStatusResponse,
    error: Option<&Status>,
) -> Response {
    let (style, _, icon) = answer::files();
    let locked = status.locked_until_unix_ms;
    let page = Page {
        style,
        icon,
        title: "Log in",
        name: arrival.who.name.clone(),
        to: back(&request.to).to_owned(),
        why: request.why.clone(),
        error: error.map(|status| answer::field(status).1),
        locked_until: (locked != 0).then(|| words::date(locked)),
        recovery_codes_left: codes_left(status.recovery_codes_left),
        lengths: LENGTHS,
        length: "120".to_owned(),
    };
    let code = error.map_or(StatusCode::OK, |status| answer::as_http(status.code()).0);
    answer::page_with(code, &page)
}

fn failed(status: &Status) -> Response {
    let (code, title) = answer::as_http(status.code());
    answer::alone(code, title, status.message())
}

/// The form fields.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LogInForm {
    code: String,
    recovery: String,
    minutes: String,
    to: String,
}

impl LogInForm {
    fn request(self) -> LogInRequest {
        let proof = match self.recovery.trim() {
            "" => Proof::Code(digits(&self.code)),
            recovery => Proof::RecoveryCode(recovery.to_owned()),
        };
        LogInRequest {
            proof: Some(proof),
            session_seconds: seconds(&self.minutes),
            no_limits: false,
            request_id: String::new(),
        }
    }
}

/// Strips the spaces that authenticator apps display in a code.
pub(crate) fn digits(code: &str) -> String {
    code.chars().filter(|letter| !letter.is_whitespace()).collect()
}

/// Converts the session length to seconds. Returns 0 for non-numeric input, which selects the API default.
pub(crate) fn seconds(minutes: &str) -> u64 {
    minutes.parse::<u64>().unwrap_or_default().saturating_mul(60)
}

/// `POST /studio/log-in`.
pub(crate) async fn submit(arrival: Arrival, FormBody(entered): FormBody<LogInForm>) -> Response {
    let request = LogInQuery { to: entered.to.clone(), why: String::new() };
    let by_recovery = !entered.recovery.trim().is_empty();
    match arrival.calls.second_factor().log_in(entered.request()).await {
        Ok(opened) => {
            let opened = opened.into_inner();
            let to = back(&request.to);
            let response = match by_recovery {
                true => used_up(to, opened.recovery_codes_left),
                false => answer::see(to),
            };
            with_session(response, &opened.session_token, opened.expires_unix_ms)
        }
        Err(refused) => match status(&arrival).await {
            Ok(status) => page(&arrival, &request, &status, Some(&refused)),
            Err(_) => failed(&refused),
        },
    }
}

/// Returns the number of remaining recovery codes, as a sentence without the full stop.
fn codes_left(left: u32) -> String {
    format!("You have {} left", words::several(left.into(), "recovery code"))
}

/// Returns the page after a login with a recovery code. It shows how many codes are left.
fn used_up(to: &str, left: u32) -> Response {
    let (style, _, icon) = answer::files();
    let (title, to) = ("You are logged in", to.to_owned());
    answer::page_with(StatusCode::OK, &RecoveryCodeUsedPage { style, icon, title, to, left })
}

#[derive(Template)]
#[template(path = "logged-in.html")]
struct RecoveryCodeUsedPage {
    style: String,
    icon: String,
    title: &'static str,
    to: String,
    left: u32,
}

impl RecoveryCodeUsedPage {
    fn codes_left(&self) -> String {
        codes_left(self.left)
    }
}

/// Sets the session cookie with the given expiry time.
pub(crate) fn with_session(mut response: Response, token: &str, expires_unix_ms: i64) -> Response {
    let seconds = expires_unix_ms.saturating_sub(visit::now()) / 1000;
    if let Some(cookie) = session_cookie(token, seconds) {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}

/// Clears the session cookie.
pub(crate) fn without_session(response: Response) -> Response {
    with_session(response, "", 0)
}

/// `POST /studio/log-out`: ends the session on every node.
pub(crate) async fn log_out(arrival: Arrival) -> Response {
    let request = LogOutRequest { request_id: String::new() };
    match arrival.calls.second_factor().log_out(request).await {
        Ok(_done) => {
            let next = format!("{PATH}{}", words::query(&[("why", "out")]));
            without_session(answer::see(&next))
        }
        Err(refused) => failed(&refused),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn login_redirects_only_to_studio_pages() {
        for to in [
            "/studio",
            "/studio?x=y",
            "/studio/certificates?q=Zo%C3%AB&state=valid",
            "/studio/document?db=sales&id=a%2Fb%2F..%2Fc",
            "/studio/certificate?t=ab:cd",
        ] {
            assert_eq!(back(to), to);
        }
        for to in [
            "",
            "/",
            "studio",
            "/studios",
            "/studio.evil.example/",
            "//evil.example/studio",
            "/\\evil.example",
            "https://evil.example/studio",
            "javascript:alert(1)//studio",
            "/studio/../x",
            "/studio/%2e%2E/x",
            "/studio/./x",
            "/studio/\r\nset-cookie: a=b",
            "/studio/\t/x",
            "/studio/<script>",
            "/studio/ü",
            "/studio/log-in?to=/studio",
            "/studio/log-out",
        ] {
            assert_eq!(back(to), HOME, "{to:?}");
        }
        let long = format!("/studio/{}", "a".repeat(BACK_BYTES_MAX));
        assert_eq!(back(&long), HOME);
    }

    #[test]
    fn visitor_without_a_session_is_redirected_to_login_and_back() {
        let check = |method: &str, uri: &str, site: &str, status: StatusCode, location: &str| {
            let request = axum::http::Request::builder().method(method).uri(uri);
            let request = request.header("sec-fetch-site", site).body(()).unwrap();
            let answer = ask(&request.into_parts().0);
            assert_eq!(answer.status(), status, "{method} {uri}");
            let to = answer.headers().get(header::LOCATION).map_or("", |it| it.to_str().unwrap());
            assert_eq!(to, location, "{method} {uri}");
        };
        let see = StatusCode::SEE_OTHER;
        check("GET", "/studio", "none", see, "/studio/log-in?to=%2Fstudio");
        let page = "/studio/certificates?q=a";
        let back = "/studio/log-in?to=%2Fstudio%2Fcertificates%3Fq%3Da";
        check("GET", page, "same-origin", see, back);
        check("GET", page, "cross-site", StatusCode::OK, "");
        let lost = "/studio/log-in?to=%2Fstudio%2Fcertificates&why=change";
        check("POST", "/studio/certificate/delete", "same-origin", see, lost);
        let lost = "/studio/log-in?to=%2Fstudio%2Findexes%3Fdb%3Dsales&why=change";
        check("POST", "/studio/index/edit?db=sales", "same-origin", see, lost);
    }

    #[test]
    fn recovery_codes_are_counted() {
        let messages = [0, 1].map(codes_left);
        assert_eq!(messages, ["You have 0 recovery codes left", "You have 1 recovery code left"]);
    }

    #[test]
    fn codes_and_session_lengths_are_parsed_leniently() {
        assert_eq!(digits(" 123 456\n"), "123456");
        assert_eq!(seconds("30"), 1800);
        assert_eq!(seconds("x"), 0);
        assert_eq!(seconds("18446744073709551615"), u64::MAX);
        let request = LogInForm { recovery: " ABCD ".into(), ..LogInForm::default() }.request();
        assert_eq!(request.proof, Some(Proof::RecoveryCode("ABCD".into())));
        let request = LogInForm { code: "123 456".into(), ..LogInForm::default() }.request();
        assert_eq!(request.proof, Some(Proof::Code("123456".into())));
    }
}
