//! `__Host-` cookies with `HttpOnly`: only this host can set them, and scripts cannot read them.

use http::{HeaderMap, HeaderValue, header};

/// Returns the value of a cookie.
pub(crate) fn read<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies
        .flat_map(|cookies| cookies.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(it, _)| *it == name).map(|(_, value)| value)
}

/// Returns a `Set-Cookie` value. A lifetime of 0 deletes the cookie.
///
/// The browser sends the cookie only over TLS, only to this host, and never with requests from other sites. The name
/// must begin with `__Host-` (RFC 6265bis, 4.1.3).
#[must_use]
pub(crate) fn write(name: &str, value: &str, seconds: i64) -> Option<HeaderValue> {
    let kept = seconds.max(0);
    let text = format!("{name}={value}; Path=/; Max-Age={kept}; Secure; HttpOnly; SameSite=Strict");
    let mut cookie = HeaderValue::from_str(&text).ok()?;
    cookie.set_sensitive(true); // Keeps it out of logs and the HTTP/2 header table.
    Some(cookie)
}
