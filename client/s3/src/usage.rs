//! For whom and for which objects the gateway works. It tells a target of each open bucket, and hears who is blocked.

use std::{cell::Cell, net::IpAddr, rc::Rc};

use daos::{
    Container, Rates,
    clients::{self, CallerName, Claim, blocked},
};
use hyper::HeaderMap;

use crate::{
    errors::{Result, error},
    gateway::Gateway,
    http::header,
    log::Line,
};

/// Its files are the paths of requests.
pub type Reporter = clients::Reporter<String>;

/// The reporter of an open container. It reports for as long as it is kept.
pub fn start_reporter(gateway: &'static Gateway, container: Container) -> Rc<Reporter> {
    let reporter = Rc::new(Reporter::new(gateway.client.caller().config()));
    let kept = Rc::downgrade(&reporter);
    gateway.spawn(async move {
        while let Some(reporter) = kept.upgrade() {
            reporter.tick(container.objects().io(), &|path| Some(path.clone())).await;
            drop(reporter);
            gateway.sleep(Reporter::TICK).await;
        }
    });
    reporter
}

/// Its job is the application ID in its user agent, which SDKs take from `AWS_SDK_UA_APP_ID`.
pub fn caller(uid: u32, address: Option<IpAddr>, headers: &HeaderMap) -> CallerName {
    let agent = header(headers, "user-agent").unwrap_or_default();
    let job = agent.split(' ').find_map(|word| word.strip_prefix("app/")).map(Claim::new);
    CallerName { uid, job, host: address.map(|address| Claim::new(&address.to_canonical().to_string())) }
}

/// What one request costs, and who is charged for it.
#[derive(Default)]
pub struct Bill {
    pub requests: Cell<u64>,
    payer: Cell<Option<(Rc<Reporter>, Rc<CallerName>)>>,
}

impl Bill {
    /// Refuses a caller that is blocked.
    pub fn open(&self, reporter: &Rc<Reporter>, caller: &Rc<CallerName>) -> Result {
        if let Some(selector) = reporter.block_of(caller) {
            return Err(error!(AccessDenied, "{}", blocked(&selector)));
        }
        // A copy counts for the bucket that it names first.
        self.payer.set(self.payer.take().or_else(|| Some((reporter.clone(), caller.clone()))));
        Ok(())
    }

    /// Charges a request that has ended.
    pub fn close(&self, line: &Line) {
        if let Some((reporter, caller)) = self.payer.take() {
            reporter.charge(
                &caller,
                &line.path,
                Rates::new(self.requests.get().max(1), line.sent, line.received),
            );
        }
    }
}
