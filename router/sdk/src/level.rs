//! Lets a proxy refuse a new stored format while the cluster can still be rolled back to a build that cannot read it.
//!
//! The check protects rollbacks, not correctness: an older store or proxy reports an error for such a record, and never
//! misreads it. So a write goes ahead if the level is unknown, because tables must stay writable while the control
//! plane is down.

use crate::{Client, Error, Result, Table};
use std::time::Duration;
use tokio::time::Instant;
use undb_types::Feature;

const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// How long a level that is too low is remembered.
const LOW_FOR: Duration = Duration::from_secs(1);
/// How long writes go ahead after the control plane has not told the level.
const UNKNOWN_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct LevelGate {
    /// The last answer, and until when it is used. A level never falls, so a sufficient one is used for ever.
    last: parking_lot::Mutex<Option<(Option<u32>, Instant)>>,
}

impl Client {
    /// Fails if the cluster's level is known to be too low for a feature. `what` names the request in the error.
    #[doc(hidden)]
    pub async fn require_level(&self, feature: Feature, what: &str) -> Result<()> {
        let ask = async { self.admin().status().await.ok().map(|status| status.level) };
        self.core.level.admit(feature, what, ask).await
    }
}

impl Table {
    /// Like [`Client::require_level`].
    #[doc(hidden)]
    pub async fn require_level(&self, feature: Feature, what: &str) -> Result<()> {
        Client { core: self.core.clone() }.require_level(feature, what).await
    }
}

impl LevelGate {
    async fn admit(
        &self,
        feature: Feature,
        what: &str,
        ask_level: impl Future<Output = Option<u32>>,
    ) -> Result<()> {
        let last = *self.last.lock();
        let level = match last {
            Some((level, until)) if level >= Some(feature.level()) || Instant::now() < until => level,
            _ => {
                let level = tokio::time::timeout(ANSWER_WITHIN, ask_level).await.ok().flatten();
                let until = Instant::now() + if level.is_some() { LOW_FOR } else { UNKNOWN_FOR };
                *self.last.lock() = Some((level, until));
                level
            }
        };
        match level.filter(|level| *level < feature.level()) {
            Some(level) => Err(Error::invalid(feature.refusal(what, level))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_level_that_is_known_to_be_low_refuses_a_write() {
        let (gate, feature) = (LevelGate::default(), Feature::TemporalProperties);
        assert!(gate.admit(feature, "it", pending()).await.is_ok());
        tokio::time::advance(UNKNOWN_FOR).await;
        let refusal = gate.admit(feature, "it", ready(Some(2))).await.expect_err("the level is too low");
        assert!(refusal.to_string().contains("needs cluster level 3"), "{refusal}");
        tokio::time::advance(LOW_FOR).await;
        assert!(gate.admit(feature, "it", ready(Some(3))).await.is_ok());
        tokio::time::advance(UNKNOWN_FOR).await;
        let never = async { panic!("a sufficient level is not asked for again") };
        assert!(gate.admit(feature, "it", never).await.is_ok());
    }
}
