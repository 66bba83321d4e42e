//! The cold backup of a member: a task beside the group that follows its state into an SQL database (`undb_meta::cold`).
//!
//! No group waits for it, and it keeps no queue: however long the database is away, one transaction brings it up to date.
//! The leader writes to PostgreSQL; a file of SQLite is on one machine, so there every member writes its own.
//!
//! ## Writing the SQL copy
//!
//! Each change is written immediately, in one transaction. The head is refreshed every minute, and all rows are compared every
//! hour. Each transaction locks and checks the head first, which keeps out deposed leaders, other clusters, and a cluster that
//! restarted empty. Metadata restored from an older copy keeps writing as the next incarnation, and preserves the rows of
//! tables that it has forgotten.

mod database;
mod postgres;

pub use database::{ColdError, Database, Kept, Writer};

use super::Config;
use super::service::MetaService;
use crate::ServerError;
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::State;
use undb_meta::cold::{self, Head};
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_runtime::Backoff;
use undb_vfs::Fs;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// The head is written though nothing has changed: so a database that is away or emptied is noticed.
const CONFIRM_EVERY: Duration = Duration::from_secs(60);
const COMPARE_EVERY: Duration = Duration::from_secs(3600);
/// From then on `undb status` says so.
const LAG_NOTED: Duration = Duration::from_secs(30);
/// A member with an empty directory waits so long to hear whether there was metadata.
const ASK_WITHIN: Duration = Duration::from_secs(5);
/// What is being written meanwhile is no difference.
const VERIFY_ATTEMPTS: usize = 4;
const VERIFY_PAUSE: Duration = Duration::from_millis(500);
const VERIFY_WITHIN: Duration = Duration::from_secs(10);

/// What the task shares with the service.
pub(super) struct Cold {
    pub database: Option<Database>,
    // Leaf lock. Since when it is behind, and why.
    behind: Mutex<Option<(Instant, String)>>,
    compare_due: AtomicBool,
    is_written: AtomicBool,
    /// Whose backup the database has said that it holds, while this process was no member.
    seen: OnceLock<String>,
    /// Its last answer was that it has no backup of this cluster.
    has_none: AtomicBool,
}

impl Cold {
    pub fn new(database: Option<Database>) -> Self {
        Self {
            database,
            behind: Mutex::default(),
            compare_due: AtomicBool::new(false),
            is_written: AtomicBool::new(false),
            seen: OnceLock::new(),
            has_none: AtomicBool::new(false),
        }
    }

    /// For a person; empty: none.
    pub fn problem(&self) -> String {
        match (&self.database, &*self.behind.lock()) {
            (Some(database), Some((since, why))) if since.elapsed() >= LAG_NOTED => {
                format!(
                    "the cold backup in {database} has been behind for {} s: {why}",
                    since.elapsed().as_secs()
                )
            }
            _ => String::new(),
        }
    }

    /// For the operator; none: there is no backup.
    pub fn state(&self) -> Option<v1::ColdBackupState> {
        let behind = self.behind.lock().clone();
        let (lag, problem) = behind.map(|(since, why)| (since.elapsed(), why)).unwrap_or_default();
        let is_written = self.is_written.load(Ordering::Relaxed);
        self.database.as_ref().map(|_| v1::ColdBackupState {
            is_written,
            lag_ms: lag.as_millis() as u64,
            problem,
        })
    }

    /// True when that is news.
    fn note_behind(&self, why: &str) -> bool {
        let mut behind = self.behind.lock();
        let (_, known) = behind.get_or_insert_with(|| (Instant::now(), String::new()));
        std::mem::replace(known, why.into()) != why
    }
}

/// A new directory whose configuration names no cluster is of the one in the backup: it can be rebuilt as nothing else.
pub(super) async fn with_cluster_id(config: Config, fs: &dyn Fs) -> Result<Config, ServerError> {
    let is_new = matches!(fs.exists(&config.dir.join("identity.json")), Ok(false));
    let is_nameless = config.cluster_id.as_ref().is_none_or(String::is_empty);
    match config.cold_backup()? {
        Some(database) if is_new && is_nameless => {
            // An id that was made up now would stay in the directory.
            let unknown = |problem: String| ServerError::Config {
                field: "cold_backup_url",
                problem: format!(
                    "cannot check whether {database} holds a backup, or of which cluster: {problem}. \
                     Restart when the database is reachable, or set cluster_id"
                ),
            };
            Ok(Config { cluster_id: kept_cluster(&database).await.map_err(unknown)?, ..config })
        }
        Some(_) | None => Ok(config),
    }
}

/// Whose backup it holds; none: nobody's. `Err`: why it does not say.
async fn kept_cluster(database: &Database) -> Result<Option<String>, String> {
    match tokio::time::timeout(ASK_WITHIN, database.read()).await {
        Ok(Ok(kept)) => Ok(kept.map(|kept| kept.head.cluster_id)),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no answer in time".into()),
    }
}

impl MetaService {
    /// Why this directory, which is empty, must not begin a group; none: it may. Only a beginning asks: a member that has
    /// its disk, or joins a group, never waits for the database.
    pub(super) async fn has_begun(&self) -> Option<String> {
        if let Some(why) = self.0.config.has_begun() {
            return Some(why);
        }
        let why = self.has_backup(self.0.cold.database.as_ref()?).await;
        self.0.cold.has_none.store(why.is_none(), Ordering::Relaxed);
        why
    }

    /// What the others are told of that, without asking. Each may have a file or a way to the database that they lack.
    pub(super) fn forbids_beginning(&self) -> bool {
        let cold = &self.0.cold;
        self.0.config.has_begun().is_some()
            || cold.database.is_some() && !cold.has_none.load(Ordering::Relaxed)
    }

    /// Unknown means that it has.
    async fn has_backup(&self, database: &Database) -> Option<String> {
        let dir = self.0.config.dir.display();
        // IMPORTANT: once heard, it holds. Members that wait ask again and again, and a file of SQLite may go meanwhile.
        let theirs = match self.0.cold.seen.get() {
            Some(seen) => seen,
            None => match kept_cluster(database).await {
                Ok(kept) => {
                    let kept = kept?;
                    self.0.cold.seen.get_or_init(|| kept)
                }
                Err(problem) => {
                    return Some(format!(
                        "the directory {dir} is empty, and {database} cannot be checked for earlier \
                         metadata: {problem}. A new cluster starts when the database is reachable; to \
                         rebuild lost metadata, run `undb meta recover`"
                    ));
                }
            },
        };
        let named = self.0.config.cluster_id.as_ref().filter(|id| !id.is_empty());
        named.is_none_or(|ours| ours == theirs).then(|| {
            format!(
                "the directory {dir} is empty, but {database} has the cold backup of cluster {theirs}: the \
                 metadata disk is lost or not mounted. Mount it, or rebuild it with `undb meta recover`. \
                 Only if you want to discard the whole cluster, empty that database and restart"
            )
        })
    }

    /// Never returns.
    pub(super) async fn keep_cold_backup(&self, database: Database) {
        let mut writer = Writer::new(database.clone());
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        let (mut confirmed, mut compared, mut unwritten) = (Instant::now(), Instant::now(), None);
        loop {
            // Each time anew: a group that begins anew has another machine.
            let mut changes = self.machine().changes();
            let state = self.machine().read(State::clone);
            let writes = self.status().is_ok_and(|status| status.is_leader || !database.is_postgres());
            if !writes
                || self.0.cold.compare_due.swap(false, Ordering::Relaxed)
                || compared.elapsed() >= COMPARE_EVERY
            {
                writer.forget();
                compared = Instant::now();
            }
            let mut is_kept = true;
            // An empty cluster has nothing to keep, and takes no database.
            if writes
                && !state.is_blank()
                && (writer.is_behind(&state) || confirmed.elapsed() >= CONFIRM_EVERY)
            {
                is_kept = self.write_cold(&mut writer, &state).await;
                confirmed = Instant::now();
            }
            if is_kept {
                (*self.0.cold.behind.lock(), unwritten) = (None, None);
                backoff.reset();
            }
            self.show_lag(if is_kept { None } else { Some(*unwritten.get_or_insert(state.revision())) });
            if !is_kept {
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            }
            let _by_the_clock = tokio::time::timeout(LOOK_EVERY, changes.changed()).await;
        }
    }

    /// `unwritten`: the first revision that could not be written.
    fn show_lag(&self, unwritten: Option<u64>) {
        let lag = self.0.cold.behind.lock().as_ref().map(|(since, _)| since.elapsed()).unwrap_or_default();
        let revisions =
            unwritten.map_or(0, |first| self.machine().read(State::revision).saturating_sub(first) + 1);
        metrics::gauge!("undb_meta_cold_backup_lag_seconds").set(lag.as_secs_f64());
        metrics::gauge!("undb_meta_cold_backup_lag_revisions").set(revisions as f64);
    }

    /// True when the database has this state.
    async fn write_cold(&self, writer: &mut Writer, state: &State) -> bool {
        if state.cluster().history == 0 {
            self.0.cold.note_behind(&self.name_history(state).await);
            return false;
        }
        // The lag begins with the attempt, which may take long to fail.
        self.0.cold.behind.lock().get_or_insert_with(|| (Instant::now(), String::new()));
        let error = match writer.write(state, self.0.time.wall_ms()).await {
            Ok(rows) => {
                self.0.cold.is_written.store(true, Ordering::Relaxed);
                metrics::counter!("undb_meta_cold_backup_rows_total").increment(rows as u64);
                return true;
            }
            Err(error) => error,
        };
        let reason = if matches!(error, ColdError::Refused(_)) { "refused" } else { "away" };
        metrics::counter!("undb_meta_cold_backup_failures_total", "reason" => reason).increment(1);
        if self.0.cold.note_behind(&error.to_string()) {
            tracing::warn!(%error, "failed to write the cold backup");
        }
        false
    }

    /// Says what the backup waits for.
    async fn name_history(&self, state: &State) -> String {
        if !state.is_serving() {
            return "it starts when the cluster's level has risen; see `undb status`".into();
        }
        let op = Some(Op::NameHistory(v1::NameHistory { history: rand::random_range(1..1 << 62) }));
        let _only_by_the_leader = self.propose(v1::MetaCommand { op, ..Default::default() }).await;
        "it starts when the metadata leader also has a cold backup in its configuration".into()
    }

    /// Compares, on the leader.
    pub(super) async fn verify_cold(&self) -> Result<v1::VerifyColdBackupResponse, v1::Error> {
        self.leading()?;
        let Some(database) = &self.0.cold.database else {
            let message =
                "metadata has no cold backup; set cold_backup_url in the configuration of its members";
            return Err(wire_error(ErrorCode::NotFound, message));
        };
        // Not a code after which the client asks again for a while.
        let away = |why: String| {
            wire_error(ErrorCode::DeadlineExceeded, format!("the cold backup in {database}: {why}"))
        };
        let deadline = Instant::now() + VERIFY_WITHIN;
        let mut answer = v1::VerifyColdBackupResponse::default();
        for attempt in 0..VERIFY_ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(VERIFY_PAUSE).await;
            }
            let read = tokio::time::timeout_at(deadline, database.read()).await;
            let kept =
                read.map_err(|_| away("no answer in time".into()))?.map_err(|e| away(e.to_string()))?;
            answer = compare(kept.as_ref(), &self.machine().read(State::clone));
            if answer.differences.is_empty() {
                break;
            }
        }
        self.0.cold.compare_due.fetch_or(!answer.differences.is_empty(), Ordering::Relaxed);
        Ok(v1::VerifyColdBackupResponse { database: database.to_string(), ..answer })
    }
}

fn compare(kept: Option<&Kept>, state: &State) -> v1::VerifyColdBackupResponse {
    let Some(Kept { head, rows, .. }) = kept else {
        let differences = vec!["it holds no backup".to_owned()];
        return v1::VerifyColdBackupResponse { differences, ..Default::default() };
    };
    let mut answer = v1::VerifyColdBackupResponse {
        rows: rows.len() as u64,
        incarnation: head.incarnation,
        revision: head.revision,
        ..Default::default()
    };
    if let Some(why) = head.refuses(&Head::of(state)) {
        answer.differences.push(why);
        return answer;
    }
    let differences = cold::differences(rows, state);
    for (key, wanted) in &differences {
        let what = match (wanted, rows.contains_key(key)) {
            (Some(_), true) => "differs from metadata",
            (Some(_), false) => "is missing",
            (None, _) => "no longer exists in metadata",
        };
        answer.differences.push(format!("{} {what}", words(key)));
    }
    let is_earlier = |key: &cold::Key| rows[key].incarnation != state.cluster().incarnation;
    answer.left_over =
        rows.keys().filter(|key| is_earlier(key) && !differences.contains_key(*key)).map(words).collect();
    answer
}

fn words((kind, name): &cold::Key) -> String {
    format!("{kind} {name}").trim_end().into()
}
