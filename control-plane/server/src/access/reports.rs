//! Forwards the reports of proxies, planners and link processes to the holder of the control lease.

use crate::client::MetaClient;
use crate::report::ReportSink;
use parking_lot::Mutex;
use std::time::Duration;
use undb_proto::v1::{self, ErrorCode, health_client::HealthClient};
use undb_proto::wire_error;
use undb_runtime::Credentials;
use undb_runtime::rpc::{AuthChannel, auth_channel};

/// Shorter than the sender's timeout.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(1500);

pub(super) struct ReportForwarder {
    meta: MetaClient,
    credentials: Credentials,
    // Leaf lock. The holder's address, and the channel that all reports share.
    holder: Mutex<Option<(String, AuthChannel)>>,
}

impl ReportForwarder {
    pub fn new(meta: MetaClient, credentials: Credentials) -> Self {
        Self { meta, credentials, holder: Mutex::default() }
    }

    fn channel(&self) -> Option<AuthChannel> {
        let (address, mut holder) = (self.meta.state().control_lease().address.clone(), self.holder.lock());
        if holder.as_ref().is_none_or(|(known, _)| *known != address) {
            *holder = Some((address.clone(), auth_channel(&address, self.credentials.clone()).ok()?));
        }
        holder.as_ref().map(|(_, channel)| channel.clone())
    }

    async fn forward(&self, report: v1::ProcessReport) -> Option<v1::ProcessReportResponse> {
        let mut client = HealthClient::new(self.channel()?);
        Some(tokio::time::timeout(FORWARD_TIMEOUT, client.report(report)).await.ok()?.ok()?.into_inner())
    }
}

fn no_answer() -> v1::Error {
    wire_error(ErrorCode::Unavailable, "cluster control does not answer")
}

#[tonic::async_trait]
impl ReportSink for ReportForwarder {
    /// It never redirects, because the senders may be unable to reach cluster control.
    async fn accept(&self, report: v1::ProcessReport) -> v1::ProcessReportResponse {
        let Some(response) = self.forward(report).await else {
            let error = Some(no_answer());
            return v1::ProcessReportResponse { error, ..Default::default() };
        };
        v1::ProcessReportResponse { owner_address: String::new(), ..response }
    }

    async fn survey(&self, request: v1::SurveyRequest) -> Result<v1::SurveyResponse, v1::Error> {
        let forwarded = async {
            let mut client = HealthClient::new(self.channel()?);
            tokio::time::timeout(FORWARD_TIMEOUT, client.survey(request)).await.ok()?.ok()
        };
        forwarded.await.map(tonic::Response::into_inner).ok_or_else(no_answer)
    }
}
