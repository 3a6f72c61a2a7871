//! Browser security of the console. Pages load nothing from other sites and run no inline code, and
//! changes are accepted only from the console's own forms.
//!
//! Each form contains the token in the browser's cookie. Another site can make a browser send the
//! cookie, but can neither read nor set it. The comparison needs no state on the server, so a form
//! served by one broker may be submitted to another.
//!
//! Browsers separate sites by host name. If a site points its own name at this address (DNS rebinding), it is treated
//! as the same site. So pages are served only under names that no other site can have.

use std::net::IpAddr;

use axum::{
    body::Bytes,
    extract::{FromRequest, Request},
    http::{HeaderMap, HeaderValue, StatusCode, Uri, header, uri::Authority},
    response::Response,
};
use raftmq_host::process::random_number;
use serde::{Deserialize, de::DeserializeOwned};

use crate::page::{Console, Problem};

const COOKIE: &str = "raftmq-console";
/// Another name, because a page without TLS can neither read nor replace a secure cookie.
const SECURE_COOKIE: &str = "__Host-raftmq-console";
/// Hexadecimal digits of the token.
const TOKEN_DIGITS: usize = 32;

/// Allows only the console's own files, and no inline scripts or styles: text in a message or a name can never run.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// Domains of local machines and networks and of Kubernetes clusters, which public sites cannot have.
const LOCAL_DOMAINS: [&str; 5] = ["localhost", "local", "internal", "home.arpa", "svc"];

/// Refuses requests under a host name that may belong to another site.
pub(crate) fn check_host(request: &Request, hosts: &[String]) -> Result<(), Problem> {
    match asked_name(request.uri(), request.headers()) {
        Some(name) if !is_local(&name, hosts) => {
            let text = format!(
                "Set consoleHosts={name} in the broker's configuration if this is a name of yours. \
                 The broker's IP address works without."
            );
            let title = format!("The console is not known as {name}");
            Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, title, text))
        }
        _ => Ok(()),
    }
}

/// Returns the host name of a request. Browsers always send one; old tools may not.
fn asked_name(address: &Uri, headers: &HeaderMap) -> Option<String> {
    // HTTP/2 has it in the URI.
    if let Some(name) = address.host() {
        return Some(name.to_owned());
    }
    let host = headers.get(header::HOST)?.as_bytes();
    Some(match Authority::try_from(host) {
        Ok(host) => host.host().to_owned(),
        // Browsers accept characters in host names, such as braces, that `Authority` refuses.
        Err(_) => {
            let host = String::from_utf8_lossy(host);
            host.split(':').next().unwrap_or_default().to_owned()
        }
    })
}

/// Whether no other site can have this name: an IP address, a name without a domain or in a local
/// domain, or one from the configuration.
fn is_local(name: &str, known: &[String]) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let is_below = |domain: &&str| {
        let split = name.len().checked_sub(domain.len() + 1);
        let end = split.and_then(|at| name.get(at..));
        end.and_then(|end| end.strip_prefix('.'))
            .is_some_and(|end| end.eq_ignore_ascii_case(domain))
    };
    !name.contains('.')
        || address.parse::<IpAddr>().is_ok()
        || LOCAL_DOMAINS.iter().any(is_below)
        || known.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Adds the security headers to a response.
pub(crate) async fn fence(mut response: Response) -> Response {
    let headers = response.headers_mut();
    let fixed = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "same-origin"),
        (
            header::HeaderName::from_static("cross-origin-resource-policy"),
            "same-origin",
        ),
    ];
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // Messages must not remain in a browser cache on a shared machine.
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Returns this browser's token, and the cookie to set if it has none yet.
pub(crate) fn token(headers: &HeaderMap, is_tls: bool) -> (String, Option<HeaderValue>) {
    if let Some(token) = tokens(headers).next() {
        return (token.to_owned(), None);
    }
    let token = format!("{:016x}{:016x}", random_number(), random_number());
    let (name, secure) = if is_tls {
        (SECURE_COOKIE, "; Secure")
    } else {
        (COOKIE, "")
    };
    let cookie = format!("{name}={token}; Path=/; HttpOnly; SameSite=Strict{secure}");
    (token, HeaderValue::from_str(&cookie).ok())
}

/// Returns the name and the value of each cookie of a request.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let cookies = headers.get_all(header::COOKIE).into_iter();
    let cookies = cookies.filter_map(|cookies| cookies.to_str().ok());
    let pairs = cookies.flat_map(|cookies| cookies.split(';'));
    pairs.filter_map(|pair| pair.trim().split_once('='))
}

fn tokens(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    cookies(headers).filter_map(|(name, value)| {
        let is_token =
            value.len() == TOKEN_DIGITS && value.bytes().all(|digit| digit.is_ascii_hexdigit());
        ([COOKIE, SECURE_COOKIE].contains(&name) && is_token).then_some(value)
    })
}

/// A form that has passed the checks. Handlers of changes accept only this type, so that none can forget them.
#[derive(Debug)]
pub(crate) struct Change<T>(pub T);

#[derive(Deserialize)]
struct Token {
    #[serde(default)]
    token: String,
}

impl<T: DeserializeOwned> FromRequest<()> for Change<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, (): &()) -> Result<Self, Problem> {
        let console = request.extensions().get::<Console>();
        if !console.is_some_and(|console| console.access().settings().may_write) {
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                "The console is read-only",
                "Set consoleWriteEnable=true in the broker's configuration to allow changes here.",
            ));
        }
        let headers = request.headers().clone();
        let body = Bytes::from_request(request, &()).await.map_err(|_| {
            let text = "The request is larger than any form of the console.";
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "Nothing was changed", text)
        })?;
        own_form(&headers, &body).map(Self)
    }
}

/// Parses a form, if it comes from a page of the console.
pub(crate) fn own_form<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: &[u8],
) -> Result<T, Problem> {
    let sent = serde_urlencoded::from_bytes::<Token>(body);
    let sent = sent.map(|form| form.token).unwrap_or_default();
    if !is_own(headers) || !tokens(headers).any(|token| token == sent) {
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            "Nothing was changed",
            "The form did not come from a page of this console that is open in this browser. Go back, reload \
                the page, and send it again.",
        ));
    }
    serde_urlencoded::from_bytes(body).map_err(|error| {
        let text = format!("The form cannot be read: {error}.");
        Problem::new(StatusCode::BAD_REQUEST, "Nothing was changed", text)
    })
}

/// Whether the form comes from the console itself, according to the browser. Behind a proxy the host name may differ,
/// so `Sec-Fetch-Site` takes precedence over `Origin`. Old browsers and tools send neither.
fn is_own(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    if let Some(site) = text("sec-fetch-site") {
        return site == "same-origin";
    }
    text("origin").is_none_or(|origin| {
        let host = origin.split_once("://").map(|(_, host)| host);
        host.is_some() && host == text("host")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| {
                let name = header::HeaderName::from_static(name);
                (name, HeaderValue::from_static(value))
            })
            .collect()
    }

    #[test]
    fn a_browser_keeps_its_number() {
        let (first, cookie) = token(&HeaderMap::new(), false);
        let (second, _) = token(&HeaderMap::new(), false);
        assert_ne!(first, second);
        let cookie = cookie.unwrap();
        assert!(cookie.to_str().unwrap().contains(&first));
        let known = "raftmq-console=0123456789abcdef0123456789ABCDEF";
        let own = headers(&[(
            "cookie",
            "a=b; raftmq-console=0123456789abcdef0123456789ABCDEF",
        )]);
        assert_eq!(token(&own, false), (known[15..].to_owned(), None));
        // An empty token is invalid and replaced.
        assert!(
            token(&headers(&[("cookie", "raftmq-console=")]), false)
                .1
                .is_some()
        );
    }

    #[test]
    fn only_names_that_no_site_can_have_lead_to_the_console() {
        let known = ["MQ.example.com".to_owned()];
        for own in [
            "127.0.0.1",
            "[::1]",
            "localhost",
            "orders-n1",
            "n1.localhost",
            "orders-n1.default.svc",
            "orders-n1.default.svc.cluster.local.",
            "ip-10-0-0-7.ec2.Internal",
            "mq.example.com",
        ] {
            assert!(is_local(own, &known), "{own}");
        }
        for other in [
            "evil.example",
            "svc.evil.example",
            "127.0.0.1.evil.example",
            "evillocal.com",
            "a.mq.example.com",
            "notlocal.xlocal",
        ] {
            assert!(!is_local(other, &known), "{other}");
        }
    }

    #[test]
    fn a_name_is_found_whatever_characters_it_has() {
        let asked = |address: &'static str, host: Option<&'static str>| {
            let hosts: Vec<_> = host.into_iter().map(|host| ("host", host)).collect();
            asked_name(&Uri::from_static(address), &headers(&hosts))
        };
        assert_eq!(asked("/", None), None);
        let known = [
            ("/", "127.0.0.1:5557", "127.0.0.1"),
            ("/", "[::1]:5557", "[::1]"),
            ("/", "a{b.evil.example:5557", "a{b.evil.example"),
            ("http://evil.example/", "localhost", "evil.example"),
        ];
        for (address, host, name) in known {
            assert_eq!(asked(address, Some(host)).as_deref(), Some(name), "{host}");
        }
    }

    #[test]
    fn other_sites_are_told_by_the_browser() {
        let host = ("host", "127.0.0.1:5557");
        assert!(is_own(&headers(&[host])));
        assert!(is_own(&headers(&[
            host,
            ("origin", "http://127.0.0.1:5557")
        ])));
        for other in ["http://127.0.0.1:5558", "https://example.com", "null"] {
            assert!(!is_own(&headers(&[host, ("origin", other)])), "{other}");
        }
        assert!(!is_own(&headers(&[host, ("sec-fetch-site", "same-site")])));
        let by_proxy = [
            ("host", "broker:5557"),
            ("origin", "https://console.example"),
            ("sec-fetch-site", "same-origin"),
        ];
        assert!(is_own(&headers(&by_proxy)));
    }
}
