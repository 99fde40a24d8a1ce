//! Serves the OpenAPI 3.1 description. A test generates it from the code and checks that it is current.

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;

/// `GET /openapi.json`
pub(crate) async fn openapi() -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], include_str!("description/openapi.json"))
}

#[cfg(test)]
mod tests;
