//! A copy of the table that is maintained only from the change stream of one site.

use super::check::{Records, compare_copy, scan};
use super::plan::MIRROR;
use super::world::{DATA, World};
use super::{Result, ensure, eventually, now_ms};
use crate::case::Failure;
use std::cell::{Cell, RefCell};
use undb_sdk::{ChangeEvent, ChangeKind, ChangesFrom, ErrorCode, Span};

#[derive(Default)]
pub struct Mirror {
    records: RefCell<Records>,
    watermark_ms: Cell<u64>,
}

fn source(world: &World) -> Option<usize> {
    world.plan.workloads.contains(&MIRROR).then(|| world.plan.seed as usize % world.sites.len())
}

impl Mirror {
    /// Ends only with a finding.
    pub async fn run(&self, world: &World) -> Failure {
        let Some(site) = source(world) else { return std::future::pending().await };
        loop {
            if let Err(failure) = self.follow(world, site).await {
                return failure;
            }
            world.journal.note("the mirror's cursor has expired, so it starts again");
            self.records.take();
            self.watermark_ms.take();
        }
    }

    /// Returns when the cursor has expired for a good reason.
    async fn follow(&self, world: &World, site: usize) -> Result {
        let table = world.client(site, DATA).table.at_this_site();
        let mut stream =
            eventually("a change stream", async || table.changes(Span::All, ChangesFrom::Start).await)
                .await?;
        loop {
            match stream.next().await {
                Ok(batch) => batch.events.into_iter().for_each(|event| self.apply(event)),
                Err(error) => {
                    let is_expected = error.code() == ErrorCode::CursorExpired && world.is_forced.get();
                    return ensure(is_expected, || format!("the mirror's change stream has ended: {error}"));
                }
            }
            self.watermark_ms.set(stream.watermark_ms().unwrap_or(0));
        }
    }

    fn apply(&self, ChangeEvent { kind, key, record, .. }: ChangeEvent) {
        let mut records = self.records.borrow_mut();
        match kind {
            ChangeKind::Put => drop(records.insert(key, record)),
            ChangeKind::Delete | ChangeKind::Expire => drop(records.remove(&key)),
            _ => {
                let known = records.entry(key).or_default();
                (known.version, known.expire_at_ms) = (record.version, record.expire_at_ms);
            }
        }
    }

    /// Once its watermark has passed the present, the mirror must equal its source.
    pub async fn check(&self, world: &World) -> Result {
        let Some(site) = source(world) else { return Ok(()) };
        let (before, time_ms) = (scan(world, site, DATA).await?, now_ms());
        let has_passed = async || (self.watermark_ms.get() > time_ms).then_some(()).ok_or("it is behind");
        eventually("the mirror's watermark", has_passed).await?;
        let copy = self.records.borrow().clone();
        compare_copy("the mirror's watermark is current", &before, &copy, &scan(world, site, DATA).await?)
    }
}
