//! The SQL side of the cold backup: two tables, the same in PostgreSQL and SQLite.
//!
//! IMPORTANT: a URL never has a password, so it may stand in every message. That comes from a file, and goes to the driver
//! alone.

use sqlx::any::AnyConnectOptions;
use sqlx::{AnyConnection, ConnectOptions, Connection};
use std::fmt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use undb_meta::State;
use undb_meta::cold::{self, Changes, Head, Row, Rows};

/// Of one statement.
pub(super) const WITHIN: Duration = Duration::from_secs(20);

const MAKE_HEAD: &str = "CREATE TABLE IF NOT EXISTS undb_head (id BIGINT PRIMARY KEY, format_version BIGINT NOT NULL, \
    cluster_id TEXT NOT NULL, history BIGINT NOT NULL, incarnation BIGINT NOT NULL, revision BIGINT NOT NULL, \
    written_ms BIGINT NOT NULL)";
const MAKE_RECORDS_POSTGRES: &str = "CREATE TABLE IF NOT EXISTS undb_records (kind TEXT NOT NULL, name TEXT NOT NULL, \
    incarnation BIGINT NOT NULL, spec TEXT NOT NULL, body BYTEA NOT NULL, PRIMARY KEY (kind, name))";
const MAKE_RECORDS_SQLITE: &str = "CREATE TABLE IF NOT EXISTS undb_records (kind TEXT NOT NULL, name TEXT NOT NULL, \
    incarnation BIGINT NOT NULL, spec TEXT NOT NULL, body BLOB NOT NULL, PRIMARY KEY (kind, name))";
/// Else the log says at each connection that the tables exist.
const QUIET_POSTGRES: &str = "SET client_min_messages = warning";
/// A writer that stands still in the middle must not keep the head from its successor.
const LET_GO_POSTGRES: &str = "SET LOCAL idle_in_transaction_session_timeout = '30s'";
/// Takes an empty database, and in any case locks the head until the transaction ends.
const LOCK_HEAD: &str = "INSERT INTO undb_head VALUES (1, $1, $2, $3, 0, 0, 0) ON CONFLICT (id) DO UPDATE SET written_ms = \
    undb_head.written_ms";
const GET_HEAD: &str =
    "SELECT format_version, cluster_id, history, incarnation, revision, written_ms FROM undb_head";
const SET_HEAD: &str =
    "UPDATE undb_head SET format_version = $1, incarnation = $2, revision = $3, written_ms = $4";
const GET_ROWS: &str = "SELECT kind, name, incarnation, spec, body FROM undb_records";
const PUT_ROW: &str = "INSERT INTO undb_records VALUES ($1, $2, $3, $4, $5) ON CONFLICT (kind, name) DO UPDATE SET \
    incarnation = excluded.incarnation, spec = excluded.spec, body = excluded.body";
const DELETE_ROW: &str = "DELETE FROM undb_records WHERE kind = $1 AND name = $2";

/// Why the backup was not read or written.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ColdError {
    /// The database does not answer, or has failed.
    #[error("{0}")]
    Away(String),
    /// It is not this writer's to write.
    #[error("{0}")]
    Refused(String),
}

/// Where the backup is.
#[derive(Clone, Debug)]
pub enum Database {
    Postgres { url: String, password_file: Option<PathBuf> },
    Sqlite(PathBuf),
}

/// A backup as of one moment.
#[derive(Debug)]
pub struct Kept {
    pub head: Head,
    /// By the clock of its last writer.
    pub written_ms: u64,
    pub rows: Rows,
}

impl Database {
    /// `Err` never repeats the URL.
    pub fn at(url: &str, password_file: Option<&Path>) -> Result<Self, String> {
        if let Some(path) = url.strip_prefix("sqlite:").map(|rest| rest.strip_prefix("//").unwrap_or(rest)) {
            let path =
                std::path::absolute(path).map_err(|_| "must have the form sqlite:FILE, with a file name")?;
            return Ok(Self::Sqlite(path));
        }
        let options = url.parse::<AnyConnectOptions>().ok();
        let parsed = options.map(|options| options.database_url);
        let Some(parsed) = parsed.filter(|url| ["postgres", "postgresql"].contains(&url.scheme())) else {
            return Err("must have the form postgres://USER@HOST:PORT/DATABASE or sqlite:FILE".into());
        };
        // A password with `/`, `?` or `#` in it ends the authority early, and leaves its `@` behind that.
        let has_stray_at = url.matches('@').count() > usize::from(!parsed.username().is_empty());
        let is_named = parsed.query_pairs().any(|(key, _)| key.to_lowercase().contains("pass"));
        if parsed.password().is_some() || is_named || has_stray_at {
            return Err("contains a password, which would appear in logs; put the password in \
                        cold_backup_password_file"
                .into());
        }
        Ok(Self::Postgres { url: url.into(), password_file: password_file.map(Path::to_path_buf) })
    }

    /// Whether its connections use `sslmode=verify-full` only because no other mode was chosen.
    pub fn verifies_by_default(&self) -> bool {
        let Self::Postgres { url, .. } = self else { return false };
        url.parse().is_ok_and(|options| super::postgres::verifies_by_default(&options))
    }

    /// None: it holds no backup.
    pub async fn read(&self) -> Result<Option<Kept>, ColdError> {
        if matches!(self, Self::Sqlite(path) if matches!(path.try_exists(), Ok(false))) {
            return Ok(None);
        }
        let mut connection = self.connect().await?;
        // A database that may only be read has them, or the next statement says so.
        let made = self.make_tables(&mut connection).await;
        let begin = if self.is_postgres() { "BEGIN ISOLATION LEVEL REPEATABLE READ" } else { "BEGIN" };
        let mut transaction = within(connection.begin_with(begin)).await?;
        let explain = |error: ColdError| match &made {
            Ok(()) => error,
            Err(why) => away(format!(
                "cannot create the tables undb_head and undb_records: {why}; grant this user CREATE on a \
                 schema, or make it the owner of the database (reading them failed too: {error})"
            )),
        };
        let head = get_head(&mut transaction).await.map_err(explain)?;
        let rows = get_rows(&mut transaction).await.map_err(explain)?;
        within(transaction.rollback()).await?;
        let _read_all_the_same = within(connection.close()).await;
        Ok(head.map(|(head, written_ms)| Kept { head, written_ms, rows }))
    }

    pub(super) fn is_postgres(&self) -> bool {
        matches!(self, Self::Postgres { .. })
    }

    async fn connect(&self) -> Result<AnyConnection, ColdError> {
        sqlx::any::install_default_drivers();
        let this = self.clone();
        let options = tokio::task::spawn_blocking(move || this.options()).await.map_err(away)??;
        match self {
            Self::Postgres { .. } => super::postgres::connect(options).await,
            Self::Sqlite(_) => within(options.connect()).await,
        }
    }

    /// Blocks. The password is read each time, so that it can change.
    fn options(&self) -> Result<AnyConnectOptions, ColdError> {
        let failed = |path: &Path, error: std::io::Error| away(format!("{}: {error}", path.display()));
        match self {
            Self::Postgres { url, password_file } => {
                let mut options: AnyConnectOptions = url.parse().map_err(away)?;
                if let Some(file) = password_file {
                    let password = std::fs::read_to_string(file).map_err(|error| failed(file, error))?;
                    let password = password.trim_end_matches(['\r', '\n']);
                    options.database_url.query_pairs_mut().append_pair("password", password);
                }
                Ok(options.disable_statement_logging())
            }
            Self::Sqlite(path) => {
                // Made here, since SQLite would let everybody read it. IMPORTANT: never opened once it is there: closing it
                // would give up the locks of this process.
                match std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path) {
                    Err(error) if !path.exists() => return Err(failed(path, error)),
                    Ok(_) | Err(_) => {}
                }
                let escaped =
                    path.to_string_lossy().replace('%', "%25").replace('?', "%3F").replace('#', "%23");
                let options: AnyConnectOptions = format!("sqlite://{escaped}").parse().map_err(away)?;
                Ok(options.disable_statement_logging())
            }
        }
    }

    async fn make_tables(&self, connection: &mut AnyConnection) -> Result<(), ColdError> {
        let records = if self.is_postgres() { MAKE_RECORDS_POSTGRES } else { MAKE_RECORDS_SQLITE };
        let quiet = self.is_postgres().then_some(QUIET_POSTGRES);
        for statement in quiet.into_iter().chain([MAKE_HEAD, records]) {
            within(sqlx::query(statement).execute(&mut *connection)).await?;
        }
        Ok(())
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Postgres { url, .. } => f.write_str(url),
            Self::Sqlite(path) => write!(f, "sqlite:{}", path.display()),
        }
    }
}

/// Brings a database to one state after the other.
pub struct Writer {
    database: Database,
    /// The connection, and the state that it has written last. Both go with any error.
    open: Option<(AnyConnection, State)>,
}

impl Writer {
    pub fn new(database: Database) -> Self {
        Self { database, open: None }
    }

    /// False when the rows of this state were written. Costs by what has changed.
    pub fn is_behind(&self, state: &State) -> bool {
        self.open.as_ref().is_none_or(|(_, written)| !cold::changes(written, state).is_empty())
    }

    /// The next write compares all rows.
    pub fn forget(&mut self) {
        self.open = None;
    }

    /// One transaction; says how many rows it has changed. Safe to cancel.
    pub async fn write(&mut self, state: &State, now_ms: u64) -> Result<usize, ColdError> {
        let (mut connection, written) = match self.open.take() {
            Some((connection, written)) => (connection, Some(written)),
            None => {
                let mut connection = self.database.connect().await?;
                self.database.make_tables(&mut connection).await?;
                (connection, None)
            }
        };
        let mut transaction = within(connection.begin()).await?;
        if self.database.is_postgres() {
            within(sqlx::query(LET_GO_POSTGRES).execute(&mut *transaction)).await?;
        }
        let ours = Head::of(state);
        let head = lock_head(&mut transaction, &ours).await?;
        if let Some(why) = head.refuses(&ours) {
            let _ends_with_the_connection = within(transaction.rollback()).await;
            return Err(ColdError::Refused(why));
        }
        // Else another has written in between, the database was restored, or every row gets a new incarnation.
        let changes = match written.filter(|w| Head::of(w) == head && head.incarnation == ours.incarnation) {
            Some(written) => cold::changes(&written, state),
            None => cold::differences(&get_rows(&mut transaction).await?, state),
        };
        let count = changes.len();
        put_rows(&mut transaction, changes).await?;
        let set =
            sqlx::query(SET_HEAD).bind(i64::from(ours.format_version)).bind(i64::from(ours.incarnation));
        within(set.bind(ours.revision as i64).bind(now_ms as i64).execute(&mut *transaction)).await?;
        within(transaction.commit()).await?;
        self.open = Some((connection, state.clone()));
        Ok(count)
    }
}

async fn lock_head(connection: &mut AnyConnection, ours: &Head) -> Result<Head, ColdError> {
    let lock = sqlx::query(LOCK_HEAD).bind(i64::from(ours.format_version)).bind(ours.cluster_id.clone());
    within(lock.bind(ours.history as i64).execute(&mut *connection)).await?;
    let (head, _) =
        get_head(connection).await?.ok_or_else(|| away("the head row that was just written is missing"))?;
    Ok(head)
}

/// With the time of its last write.
async fn get_head(connection: &mut AnyConnection) -> Result<Option<(Head, u64)>, ColdError> {
    let found: Option<(i64, String, i64, i64, i64, i64)> =
        within(sqlx::query_as(GET_HEAD).fetch_optional(connection)).await?;
    Ok(found.map(|(format_version, cluster_id, history, incarnation, revision, written_ms)| {
        let (format_version, incarnation) = (narrow(format_version), narrow(incarnation));
        let (history, revision) = (history as u64, revision as u64);
        (Head { format_version, cluster_id, history, incarnation, revision }, written_ms as u64)
    }))
}

async fn get_rows(connection: &mut AnyConnection) -> Result<Rows, ColdError> {
    let found: Vec<(String, String, i64, String, Vec<u8>)> =
        within(sqlx::query_as(GET_ROWS).fetch_all(connection)).await?;
    let rows = found.into_iter().map(|(kind, name, incarnation, spec, body)| {
        ((kind, name), Row { incarnation: narrow(incarnation), spec, body })
    });
    Ok(rows.collect())
}

async fn put_rows(connection: &mut AnyConnection, changes: Changes) -> Result<(), ColdError> {
    for ((kind, name), row) in changes {
        let statement = match row {
            None => sqlx::query(DELETE_ROW).bind(kind).bind(name),
            Some(Row { incarnation, spec, body }) => {
                sqlx::query(PUT_ROW).bind(kind).bind(name).bind(i64::from(incarnation)).bind(spec).bind(body)
            }
        };
        within(statement.execute(&mut *connection)).await?;
    }
    Ok(())
}

/// What cannot be counts as the newest, which nobody overwrites.
fn narrow(number: i64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

pub(super) async fn within<T>(call: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, ColdError> {
    let answer = tokio::time::timeout(WITHIN, call).await;
    answer.map_err(|_| away(format!("no answer in {} s", WITHIN.as_secs())))?.map_err(away)
}

pub(super) fn away(problem: impl fmt::Display) -> ColdError {
    ColdError::Away(problem.to_string())
}
