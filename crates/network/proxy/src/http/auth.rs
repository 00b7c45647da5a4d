//! Client authentication: basic auth and forward auth.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderValue, SET_COOKIE};
use hyper::{HeaderMap, Request, Response};
use icefield_spec::{ProxyConfig, RouteAuth, SecretName};

use super::body::{Content, RequestBody};
use super::headers::{self, FORWARDED_METHOD, FORWARDED_URI, FORWARDED_USER};
use super::incoming::IncomingBody;
use super::rejection::Rejection;
use super::upstream::{self, Upstream};
use crate::table::Auth;

/// The sorted hashes of `USER:PASSWORD` lines. Comparing hashes avoids a timing side channel.
#[derive(Default)]
pub(crate) struct Users(Box<[[u8; blake3::OUT_LEN]]>);

/// The users of each basic-auth secret. Routes and tables share them: with a copy for each, one tenant could exhaust the gateway's memory.
pub(crate) type UsersBySecret = BTreeMap<SecretName, Arc<Users>>;

impl Users {
    /// Parses each secret that the routes use for basic auth.
    pub(crate) fn by_secret(config: &ProxyConfig) -> UsersBySecret {
        let mut users = UsersBySecret::new();
        for route in &config.gateway.routes {
            if let Some(RouteAuth::Basic { secret }) = &route.auth
                && let Some(text) = config.secrets.get(secret)
            {
                users.entry(secret.clone()).or_insert_with(|| Arc::new(Self::parse(text)));
            }
        }
        users
    }

    /// Parses `USER:PASSWORD` lines. Comments, lines without a password and htpasswd hashes are ignored.
    fn parse(text: &str) -> Self {
        let user = |line: &str| {
            let (name, password) = line.split_once(':')?;
            let is_hash = ["$apr1$", "$2y$", "$2a$", "$2b$", "$5$", "$6$", "{SHA}"]
                .iter()
                .any(|start| password.starts_with(start));
            if name.starts_with('#') || password.is_empty() || is_hash {
                return None;
            }
            Some(*blake3::hash(line.as_bytes()).as_bytes())
        };
        let mut hashes: Vec<_> = text.lines().filter_map(user).collect();
        hashes.sort_unstable();
        Self(hashes.into())
    }

    fn find(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let (scheme, login) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        let login = BASE64.decode(login.trim().as_bytes()).ok()?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        self.0.binary_search(blake3::hash(&login).as_bytes()).ok()?;
        HeaderValue::from_bytes(login.split(|byte| *byte == b':').next()?).ok()
    }
}

/// Authenticates a request, and adds the client's identity to its headers. Returns the auth service's response if that denies it.
/// Otherwise the cookies that it sets are added to `cookies`.
pub(super) async fn check(
    auth: &Auth,
    request: &mut Request<IncomingBody>,
    timeout: Duration,
    cookies: &mut Vec<HeaderValue>,
) -> Result<Option<Response<Content>>, Rejection> {
    match auth {
        Auth::Basic(users) => {
            let user = users.find(request.headers()).ok_or(Rejection::Unauthorized)?;
            request.headers_mut().remove(AUTHORIZATION);
            request.headers_mut().insert(FORWARDED_USER, user);
        }
        Auth::Forward { balancer, path, headers: given } => {
            headers::remove_where(request.headers_mut(), |name| {
                given.iter().any(|own| headers::same_name(name, own.as_str()))
            });
            let (mut question, ()) = Request::new(()).into_parts();
            question.headers.clone_from(request.headers());
            question.headers.remove(CONTENT_LENGTH);
            headers::set(&mut question.headers, FORWARDED_METHOD, request.method().as_str());
            headers::set(
                &mut question.headers,
                FORWARDED_URI,
                request.uri().path_and_query().map_or("/", |target| target.as_str()),
            );
            let target = path.parse().map_err(|_| Rejection::BadResponse)?;
            let question = upstream::build_request(question, target, RequestBody::default(), false)?;
            let upstream = Upstream { balancer, caller: None, timeout: Some(timeout), propagates_timeout: false };
            let reply = upstream.exchange(question).await?;
            if reply.status().is_informational() {
                return Err(Rejection::BadResponse);
            } else if !reply.status().is_success() {
                return Ok(Some(reply));
            }
            cookies.extend(reply.headers().get_all(SET_COOKIE).iter().cloned());
            for (name, value) in reply.headers().iter().filter(|(name, _)| given.contains(name)) {
                request.headers_mut().append(name, value.clone());
            }
        }
    }
    Ok(None)
}

/// Adds auth and sticky cookies to a response. The upstream's own come last, so that a logout wins over a renewal.
pub(super) fn add_cookies(response: &mut HeaderMap, mut cookies: Vec<HeaderValue>) {
    if cookies.is_empty() {
        return;
    }
    cookies.extend(response.get_all(SET_COOKIE).iter().cloned());
    response.remove(SET_COOKIE);
    for cookie in cookies {
        response.append(SET_COOKIE, cookie);
    }
    headers::make_private(response);
}
