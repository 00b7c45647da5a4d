use axum::http::{HeaderMap, HeaderName, HeaderValue};
use icefield_api::UserTokenStatus;
use icefield_pki::UserToken;

use crate::http::app::App;

/// Adds a header that says when the request's token expires, if that is soon.
pub(crate) async fn add_header(app: &App, token: &str, headers: &mut HeaderMap) {
    let Ok(token) = token.parse::<UserToken>() else { return };
    let now = app.clock.now();
    let expiry = app.group.state().await.trust.user_token_expiry(&token, now);
    if let Some(expiry) = expiry.filter(|expiry| *expiry - now <= UserTokenStatus::EXPIRY_WARNING) {
        headers.insert(HeaderName::from_static(UserTokenStatus::EXPIRY_HEADER), HeaderValue::from(expiry.millis()));
    }
}
