//! What rules have stopped in this router and in its clients goes to cluster control, for `undb status`.
//!
//! No call is made while nothing is stopped. While control is away it waits here, one entry for each place and rule.

use super::Routing;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use undb_guard::Caller;
use undb_proto::v1::{self, Place, Rule, control_client::ControlClient};
use undb_runtime::{Credentials, rpc};

const REPORT_EVERY: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A client that names another one is not believed.
const RULES_OF_CLIENTS: [Rule; 8] = [
    Rule::GoesBack,
    Rule::Hole,
    Rule::TooLarge,
    Rule::EmptiesTable,
    Rule::NoRouter,
    Rule::OtherCluster,
    Rule::SilentStore,
    Rule::SilentRouter,
];

/// What control has not heard yet. Clones are the same. Leaf lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Stops(Arc<Mutex<undb_access::Stops>>);

impl Stops {
    /// Counts a change that a rule has stopped here.
    pub fn note(&self, rule: Rule, what: &str) {
        crate::count_intercepted("router", rule);
        self.0.lock().note(Place::Router, rule, what);
    }

    /// One that was counted is still held.
    pub fn note_again(&self, rule: Rule, what: String) {
        let (place, rule) = (Place::Router as i32, rule as i32);
        self.0.lock().add(v1::Intercepted { place, rule, what, ..Default::default() });
    }

    /// It is shown as that client's word, and nothing acts on it: whoever may read one table can say anything.
    pub fn note_of_client(&self, caller: &Caller, said: &[v1::Intercepted]) {
        let tenant = caller.tenant().map(|tenant| format!(" of tenant {tenant}")).unwrap_or_default();
        let from = caller.from.map(|from| format!(" at {from}")).unwrap_or_default();
        for news in
            said.iter().take(RULES_OF_CLIENTS.len()).filter(|news| RULES_OF_CLIENTS.contains(&news.rule()))
        {
            let what = format!("a client{tenant}{from} reports {:?}", format!("{:.200}", news.what));
            let (place, rule, count) = (Place::Client as i32, news.rule, news.count);
            self.0.lock().add(v1::Intercepted { place, rule, count, what, ms_ago: 0 });
        }
    }

    pub fn take(&self) -> Vec<v1::Intercepted> {
        self.0.lock().take()
    }
}

/// Ends with the process.
pub(super) async fn report(routing: Routing, credentials: Credentials) {
    let stops = routing.0.publisher.now().stops;
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let news = stops.take();
        if news.is_empty() {
            continue;
        }
        let address = routing.0.meta.state().control_lease().address.clone();
        if tell(&address, &credentials, news.clone()).await.is_none() {
            stops.0.lock().put_back(news);
        }
    }
}

async fn tell(address: &str, credentials: &Credentials, intercepted: Vec<v1::Intercepted>) -> Option<()> {
    let mut client = ControlClient::new(rpc::auth_channel(address, credentials.clone()).ok()?);
    let told = client.report_intercepted(v1::InterceptedReport { intercepted });
    tokio::time::timeout(ANSWER_WITHIN, told).await.ok()?.ok().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_speak_for_another_place() {
        let said = |rule: Rule| v1::Intercepted {
            place: Place::Control as i32,
            rule: rule as i32,
            count: 1,
            what: "a\nb".into(),
            ms_ago: 0,
        };
        let stops = Stops::default();
        stops.note_of_client(&Caller { pass: None, from: None }, &[said(Rule::Frozen), said(Rule::Hole)]);
        let what = r#"a client reports "a\nb""#.into();
        assert_eq!(stops.take(), [v1::Intercepted { place: Place::Client as i32, what, ..said(Rule::Hole) }]);
    }
}
