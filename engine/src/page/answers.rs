//! What is there to ask for.

use std::{
    io,
    net::{SocketAddr, TcpStream},
    path::Path,
};

use daos_types::text::{escape, escape_json};
use daos_xstream::telemetry::Registry;
use serde_json::json;

use super::{Access, History, access::Sight, now_ms, system::SystemView};
use crate::http::{self, Request, Response, Tls};

const HTML: &str = "Content-Type: text/html; charset=utf-8\r\nContent-Security-Policy: default-src 'self'; img-src data:; frame-ancestors 'none'\r\n";
const CSS: &str = "Content-Type: text/css\r\n";
const SCRIPT: &str = "Content-Type: text/javascript\r\n";
const JSON: &str = "Content-Type: application/json\r\n";
const TEXT: &str = "Content-Type: text/plain; charset=utf-8\r\n";
const METRICS: &str = "Content-Type: text/plain; version=0.0.4\r\n";

/// What the page is made of.
pub struct Page {
    /// The engine's metrics.
    pub registry: Registry,
    /// Its last hour.
    pub history: History,
    /// Who may see what.
    pub access: Access,
    /// Name of the system, and version of the engine.
    pub title: (String, &'static str),
}

/// Serves the page and the metrics at `address` until the process ends; returns where. `directory` is the engine's.
pub fn serve(page: Page, address: SocketAddr, tls: Option<Tls>, directory: &Path) -> io::Result<SocketAddr> {
    page.history.follow(page.registry.clone())?;
    let system = SystemView::new(directory);
    http::serve(address, tls, move |connection, request| page.respond(&system, connection, request))
}

impl Page {
    fn respond(&self, system: &SystemView, connection: &TcpStream, request: &Request) -> Response {
        let sight = self.access.sight(connection, request);
        let refuse = |status, head, text: &str| Response { status, head, body: format!("{text}\n") };
        match sight {
            Sight::Nothing => {
                let head = "Content-Type: text/plain\r\nWWW-Authenticate: Basic realm=\"DAOS\", charset=\"UTF-8\"\r\n";
                return refuse(
                    "401 Unauthorized",
                    head,
                    "the user is daos, and the password is in the engine's telemetry_password_file",
                );
            }
            Sight::Stranger => {
                return refuse(
                    "403 Forbidden",
                    TEXT,
                    "ask for localhost, or give the engine a telemetry_password_file",
                );
            }
            Sight::Numbers | Sight::Everything => {}
        }
        let answer = |head, body: &str| Response { status: "200 OK", head, body: body.to_owned() };
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        match path {
            "/" => answer(HTML, include_str!("page.html")),
            "/page.css" => answer(CSS, include_str!("page.css")),
            "/page.js" => answer(SCRIPT, include_str!("page.js")),
            "/metrics" => answer(METRICS, &self.registry.render()),
            "/state.json" => {
                let after_ms = query.strip_prefix("after=").and_then(|after| after.parse().ok());
                answer(JSON, &self.state(system, sight, after_ms.unwrap_or_default()))
            }
            _ => refuse("404 Not Found", TEXT, "the page is at /, and the metrics are at /metrics"),
        }
    }

    /// Everything that changes, for the page's script.
    fn state(&self, system: &SystemView, sight: Sight, after_ms: u64) -> String {
        let now_ms = now_ms();
        let sum = |name| self.registry.sum(name);
        let (name, version) = &self.title;
        let mut state = json!({
            "name": escape(name), "version": version, "now_ms": now_ms,
            "samples": self.history.samples(after_ms), "slow": self.history.slow(now_ms),
            "damaged_pools": sum("engine_scrub_damaged_pools"),
            "cache": {
                "budget_bytes": sum("engine_cache_budget_bytes"), "resident_bytes": sum("engine_cache_resident_bytes"),
                "lookups": sum("engine_cache_lookups_total"), "misses": sum("engine_cache_misses_total"),
            },
        });
        if sight == Sight::Everything {
            state["system"] = system.latest().unwrap_or_else(|| json!({ "error": "no answer yet" }));
        }
        escape_json(&state.to_string()).into_owned()
    }
}
