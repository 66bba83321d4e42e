//! What a member has for the audit log: `undb meta recover`, which is told to it directly, and strangers at its port.
//!
//! Attempts that fail while there is no metadata wait in memory, and are written once there is.

use super::service::MetaService;
use crate::audit::{Audit, Sink};
use tonic::Request;
use undb_access::ADMINISTRATOR;
use undb_proto::v1::{self, meta_command::Op};
use undb_runtime::listen::Peer;

#[tonic::async_trait]
impl Sink for MetaService {
    fn is_open(&self) -> bool {
        !self.leader_address().is_empty() && self.machine().read(undb_meta::State::is_serving)
    }

    async fn note(&self, op: Op) -> Result<(), String> {
        let command = v1::MetaCommand { op: Some(op), ..Default::default() };
        let answer = match self.status()?.is_leader {
            true => self.propose(command).await.map_err(|error| error.to_string())?,
            false => self.peers().propose(&self.leader_address(), command).await?,
        };
        answer.error.map_or(Ok(()), |error| Err(error.message))
    }
}

impl MetaService {
    pub(super) async fn recover_audited(
        &self,
        request: Request<v1::RecoverMetaRequest>,
    ) -> Result<v1::RecoverMetaResponse, v1::Error> {
        let (_, extensions, asked) = request.into_parts();
        let act = extensions.get::<Audit>().zip(act_of(&asked)).map(|(audit, what)| {
            let from = extensions.get::<Peer>().map(|peer| peer.address.ip().to_string()).unwrap_or_default();
            audit.begin(v1::AuditEntry { who: ADMINISTRATOR.into(), from, what, ..Default::default() })
        });
        let answer = self.asked_to_recover(asked).await;
        match (act, answer.as_ref().err()) {
            (Some(act), None) => act.done("done".into()).await,
            (Some(act), Some(error)) => act.failed(error.message.clone()),
            (None, _) => {}
        }
        answer
    }
}

/// None: a dry run.
fn act_of(asked: &v1::RecoverMetaRequest) -> Option<String> {
    let what = match &asked.accept_data_loss[..] {
        "" => "recover metadata".to_owned(),
        table => format!("give up the lost keys of table {table:.63}"),
    };
    asked.confirmed.then(|| match &asked.reason[..] {
        "" => what,
        reason => format!("{what}: {reason:.200}"),
    })
}
