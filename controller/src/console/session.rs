//! Signing in and out. A session is a token of its own in a cookie, so every controller knows it.

use api::{
    client::{TOKEN_KEY, new_request_id},
    error::ApiError,
    proto,
};
use hyper::{
    Method, Response, StatusCode,
    header::{COOKIE, HeaderValue, SET_COOKIE},
    http::request::Parts,
};
use maud::html;

use super::{Visit, frame, see_other, widget::sentence, with};
use crate::http::{self, Body};

/// Limits the body of a stranger's request to a token and some more.
pub(crate) const SIGN_IN_BYTES: usize = 1024;
const NAME: &str = "__Host-trefoil=";
const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Lax";

/// Turns the cookie of a request without a token into the header `authorization`.
///
/// # Errors
/// When such a request would change something and a browser says that another site made it.
pub(crate) fn take_session(head: &mut Parts) -> Result<(), ApiError> {
    if head.headers.contains_key(TOKEN_KEY) {
        return Ok(());
    }
    let text = |name: &str| head.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = head.uri.authority().map(|host| host.as_str()).or(text("host")).unwrap_or_default();
    let is_own = match text("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => text("origin").is_none_or(|origin| origin.split_once("://").is_some_and(|(_, from)| from == host)),
    };
    if head.method != Method::GET && !is_own {
        return Err(ApiError::forbidden("the request comes from a page of another site"));
    }
    let lines = head.headers.get_all(COOKIE).into_iter().filter_map(|line| line.to_str().ok());
    let session = lines.flat_map(|line| line.split(';')).find_map(|cookie| cookie.trim().strip_prefix(NAME));
    if let Some(token) = session.and_then(bearer) {
        head.headers.insert(TOKEN_KEY, token);
    }
    Ok(())
}

pub(super) async fn sign_in(mut visit: Visit<'_>, is_post: bool) -> Response<Body> {
    if !is_post {
        return page(&visit, None);
    }
    visit.token = bearer(visit.sent("token").unwrap_or_default().trim());
    match visit.change::<proto::CreateUserReply>("SignIn", new_request_id(), proto::Done {}).await {
        Ok(session) => {
            with(see_other(visit.asked("then")), SET_COOKIE, &format!("{NAME}{}; {ATTRIBUTES}", session.token))
        }
        Err(error) if error == crate::access::refused() => page(
            &visit,
            Some(&ApiError::unauthenticated("this token is not valid: it is mistyped, deleted or used up")),
        ),
        Err(error) => page(&visit, Some(&error)),
    }
}

/// Ends the session. The browser forgets it also when the quorum cannot be reached.
pub(super) async fn sign_out(visit: &Visit<'_>) -> Response<Body> {
    if let Some(token) = visit.user.tokens.iter().find(|token| token.in_use && token.name.starts_with("session-")) {
        let session = proto::TokenRef { user: String::new(), name: token.name.clone() };
        drop(visit.change::<proto::Done>("DeleteToken", new_request_id(), session).await);
    }
    with(see_other("/login"), SET_COOKIE, &format!("{NAME}; Max-Age=0; {ATTRIBUTES}"))
}

pub(super) fn page(visit: &Visit, error: Option<&ApiError>) -> Response<Body> {
    let body = html! {
        main.login {
            h1 { img src="/assets/icon.svg" alt=""; "Sign in to Trefoil" }
            form #login method="post" action={ "/login?then=" (super::visit::encoded(visit.asked("then"))) } {
                .field {
                    label for="token" { "Token" }
                    input #token name="token" type="password" required autofocus aria-describedby="about";
                    @match error {
                        Some(error) => p #about .refusal role="alert" { (sentence(&error.message)) },
                        None => small #about { "It begins with trefoil-user-. Your operator or admin gives you one." },
                    }
                }
                button.primary { "Sign in" }
            }
        }
    };
    frame::respond(error.map_or(StatusCode::OK, http::status_of), frame::document("Sign in", &body))
}

fn bearer(token: &str) -> Option<HeaderValue> {
    HeaderValue::from_str(&format!("Bearer {token}")).ok()
}
