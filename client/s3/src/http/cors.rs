//! Requests of web pages from other origins.

use hyper::{HeaderMap, Request};
use s3s::{HttpResponse, dto::CORSRule};

use super::{bucket_and_key, header, headers};
use crate::{
    errors::{Result, error},
    gateway::Gateway,
};

/// What a browser asks for.
pub struct CrossOrigin {
    gateway: &'static Gateway,
    bucket: String,
    origin: String,
    method: String,
    headers: String,
}

/// A pattern may have one star.
fn fits(pattern: &str, text: &str) -> bool {
    pattern.split_once('*').map_or(pattern == text, |(start, end)| {
        text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
    })
}

impl CrossOrigin {
    pub fn of<B>(gateway: &'static Gateway, request: &Request<B>) -> Option<Self> {
        let text = |name| header(request.headers(), name);
        Some(Self {
            gateway,
            origin: text("origin")?.to_owned(),
            bucket: bucket_and_key(request.uri(), request.headers(), gateway.arguments.domain.as_deref())
                .0
                .to_owned(),
            method: text("access-control-request-method").unwrap_or(request.method().as_str()).to_owned(),
            headers: text("access-control-request-headers").unwrap_or_default().to_ascii_lowercase(),
        })
    }

    fn is_allowed_by(&self, rule: &CORSRule) -> bool {
        let allows = |name| {
            rule.allowed_headers.iter().flatten().any(|pattern| fits(&pattern.to_ascii_lowercase(), name))
        };
        rule.allowed_origins.iter().any(|pattern| fits(pattern, &self.origin))
            && rule.allowed_methods.contains(&self.method)
            && self.headers.split(',').map(str::trim).filter(|name| !name.is_empty()).all(allows)
    }

    /// The headers that the first fitting rule of the bucket gives.
    pub async fn allowance(&self) -> Option<HeaderMap> {
        let name = Some(&self.bucket)
            .filter(|name| s3s::path::check_bucket_name(name) && self.headers.len() <= 4096)?;
        let rules = self.gateway.cors_rules(name).await.ok()?;
        let rule = rules.iter().find(|rule| self.is_allowed_by(rule))?;
        let is_public = rule.allowed_origins.iter().any(|pattern| pattern == "*");
        let all = [
            ("access-control-allow-origin", if is_public { "*" } else { &self.origin }.to_owned()),
            ("access-control-allow-credentials", if is_public { "" } else { "true" }.to_owned()),
            ("access-control-allow-methods", rule.allowed_methods.join(", ")),
            ("access-control-allow-headers", self.headers.clone()),
            ("access-control-expose-headers", rule.expose_headers.as_deref().unwrap_or_default().join(", ")),
            (
                "access-control-max-age",
                rule.max_age_seconds.map(|seconds| seconds.to_string()).unwrap_or_default(),
            ),
            ("vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method".to_owned()),
        ];
        Some(headers(
            all.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| (*name, &**value)),
        ))
    }

    pub async fn preflight(asked: Option<Self>) -> Result<HttpResponse> {
        let asked = asked.filter(|asked| asked.method != "OPTIONS");
        let asked = asked.ok_or_else(|| {
            error!(InvalidRequest, "OPTIONS needs the headers Origin and Access-Control-Request-Method")
        })?;
        let mut response = HttpResponse::default();
        *response.headers_mut() = asked
            .allowance()
            .await
            .ok_or_else(|| error!(AccessDenied, "no CORS rule of the bucket allows this request"))?;
        Ok(response)
    }
}
