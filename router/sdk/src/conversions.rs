//! The format level of a table, and the calls with which its conversion is coordinated (docs/internals/conversions.md).

use crate::{Client, Result, Table};
use undb_proto::v1::{self, conversion_step::Step};

impl Client {
    /// Claims the sweep of a table for a process. Returns `None` if no table needs one now.
    #[doc(hidden)] // For proxies.
    pub async fn claim_conversion(&self, process: u64) -> Result<Option<v1::ConversionResponse>> {
        let request = v1::ClaimConversionRequest { process };
        let claimed =
            self.core.access.convert(|mut client| async move { client.claim(request).await }).await?;
        Ok(Some(claimed).filter(|claimed| !claimed.table.is_empty()))
    }

    /// Reports on the survey of a table for tagged records, and returns the next table.
    #[doc(hidden)] // For proxies.
    pub async fn exchange_survey(&self, request: v1::SurveyRequest) -> Result<v1::SurveyResponse> {
        self.core.access.survey(request).await
    }
}

impl Table {
    /// Returns the level whose stored forms writers may use, or 0 if those of level 5 are the latest.
    #[doc(hidden)] // For data models.
    pub fn format_level(&self) -> u32 {
        self.serving_routes().format_level
    }

    /// Has the table swept again, because records in older forms have been loaded into it.
    #[doc(hidden)] // For imports.
    pub async fn restart_conversion(&self) -> Result<()> {
        self.step_conversion(Step::Restart(v1::Empty {})).await
    }

    /// Has the table converted again, because a restore is about to load keys that are stored under hash tags.
    #[doc(hidden)] // For restores.
    pub async fn expect_tagged_keys(&self) -> Result<()> {
        self.step_conversion(Step::RestoreTags(v1::Empty {})).await
    }

    /// Records a step of the table's conversion at this site.
    #[doc(hidden)] // For proxies and links.
    pub async fn step_conversion(&self, step: Step) -> Result<()> {
        let request = v1::ConversionStep { table_id: self.route.current().table_id, step: Some(step) };
        self.core.access.convert(|mut client| async move { client.step(request).await }).await.map(drop)
    }
}
