//! Bearer tokens: sent by clients as `authorization: Bearer TOKEN`, checked by servers in constant time, read
//! from files so that they never stand in a process list.
//!
//! There are two, and who has the second needs no other:
//! ```text
//! client token         reads and writes tables        given to applications and proxies
//! administrator token  that, and everything else      given to operators; roles show it to one another
//! ```
//! To replace a token without a restart: put the new one on a second line of every file, then make it the first
//! line (the one that is shown), then remove the old one. A cluster that has one token gets the second likewise:
//! it begins with an administrators' file that holds the client token, followed by the new one.

use crate::RuntimeError;
use crate::watch::{self, Watch};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

const KEY: &str = "authorization";
const TOKEN_CHARS_MIN: usize = 8;
/// That of a ServiceAccount has more than a thousand.
const TOKEN_CHARS_MAX: usize = 8192;

/// Reads the token that a client shows: the first line of a file that is not empty.
pub fn read_token_file(path: impl AsRef<Path>) -> Result<String, RuntimeError> {
    Ok(read(path.as_ref())?.swap_remove(0))
}

/// At least one, in the order of the file.
fn read(path: &Path) -> Result<Vec<String>, RuntimeError> {
    let text = std::fs::read_to_string(path).map_err(|source| RuntimeError::Read {
        what: "the token file",
        path: path.into(),
        source,
    })?;
    let refuse = |problem| Err(RuntimeError::Token { path: path.into(), problem });
    let tokens: Vec<String> =
        text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect();
    if tokens.is_empty() {
        return refuse("is empty");
    }
    if tokens.iter().any(|token| !(TOKEN_CHARS_MIN..=TOKEN_CHARS_MAX).contains(&token.len())) {
        return refuse("holds a token of invalid length");
    }
    if !tokens.iter().all(|token| token.bytes().all(|b| b.is_ascii_graphic())) {
        return refuse("holds characters that cannot be sent");
    }
    Ok(tokens)
}

/// The tokens of one file, always the newest. Clones are the same.
#[derive(Clone)]
pub struct Tokens(Arc<Inner>);

struct Inner {
    /// None: they stay as they are.
    file: Option<PathBuf>,
    // Leaf lock, held for a clone.
    now: Mutex<Arc<Vec<String>>>,
    watch: Watch,
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tokens({:?})", self.0.file)
    }
}

impl Tokens {
    /// Reads a file: one token a line, the first is shown to others, all are accepted. Inside a tokio runtime
    /// the file is watched from now on, for as long as a clone lives.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, RuntimeError> {
        let path = path.into();
        let tokens = Self::new(read(&path)?, Some(path));
        watch::keep(&tokens.0, |inner| inner.watch.report(inner.reload()));
        Ok(tokens)
    }

    /// One that never changes; none where it is empty.
    pub fn fixed(token: &str) -> Option<Self> {
        (!token.is_empty()).then(|| Self::new(vec![token.to_owned()], None))
    }

    fn new(tokens: Vec<String>, file: Option<PathBuf>) -> Self {
        let watch = Watch::new("token file", "undb_token_reload_failures_total");
        Self(Arc::new(Inner { file, now: Mutex::new(Arc::new(tokens)), watch }))
    }

    /// Looks at the file now. True: it has changed and is used from now on.
    pub fn reload(&self) -> Result<bool, RuntimeError> {
        self.0.reload()
    }

    fn now(&self) -> Arc<Vec<String>> {
        self.0.now.lock().clone()
    }

    /// Whether `other` accepts each of these tokens.
    pub(crate) fn is_subset_of(&self, other: &Self) -> bool {
        self.now().iter().all(|token| other.has(token))
    }

    /// Whether `other` accepts any of these tokens.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.now().iter().any(|token| other.has(token))
    }

    fn has(&self, token: &str) -> bool {
        // Without an early end: the time says nothing of which line was meant.
        self.now().iter().fold(false, |found, known| found | equal(known.as_bytes(), token.as_bytes()))
    }
}

impl Inner {
    fn reload(&self) -> Result<bool, RuntimeError> {
        let Some(file) = &self.file else { return Ok(false) };
        let next = read(file)?;
        let mut now = self.now.lock();
        let changed = **now != next;
        if changed {
            *now = Arc::new(next);
        }
        Ok(changed)
    }
}

/// Adds the token, if there is one, to every call of a client.
#[derive(Clone, Debug, Default)]
pub struct Bearer(Option<Tokens>);

impl Bearer {
    /// Sends `token`; none or an empty one sends nothing. A token that cannot be a header is refused.
    pub fn new(token: Option<&str>) -> Result<Self, RuntimeError> {
        let token = token.unwrap_or_default();
        if header(token).is_none() {
            let problem = "holds characters that cannot be sent";
            return Err(RuntimeError::Token { path: "UNDB_TOKEN".into(), problem });
        }
        Ok(Self(Tokens::fixed(token)))
    }
}

impl From<Option<Tokens>> for Bearer {
    fn from(tokens: Option<Tokens>) -> Self {
        Self(tokens)
    }
}

fn header(token: &str) -> Option<MetadataValue<Ascii>> {
    let mut value: MetadataValue<Ascii> = format!("Bearer {token}").parse().ok()?;
    value.set_sensitive(true);
    Some(value)
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let shown = self.0.as_ref().and_then(|tokens| header(tokens.now().first()?));
        if let Some(value) = shown {
            request.metadata_mut().insert(KEY, value);
        }
        Ok(request)
    }
}

/// Refuses calls without a right token. Without tokens of its own it lets everybody in.
#[derive(Clone, Debug, Default)]
pub struct TokenCheck(Vec<Tokens>);

impl TokenCheck {
    /// Asks for `token`; none or an empty one asks for nothing.
    pub fn new(token: Option<&str>) -> Self {
        Self(token.and_then(Tokens::fixed).into_iter().collect())
    }

    /// Asks for any of these tokens; for nothing where there are none.
    pub fn any(tokens: impl IntoIterator<Item = Tokens>) -> Self {
        Self(tokens.into_iter().collect())
    }

    /// True when a token is asked for.
    pub fn is_on(&self) -> bool {
        !self.0.is_empty()
    }

    /// True when `token` is a right one, or none is asked for.
    pub fn matches(&self, token: &str) -> bool {
        !self.is_on() || self.0.iter().fold(false, |found, tokens| found | tokens.has(token))
    }

    /// Checks the metadata of a call.
    pub fn check(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if !self.is_on() {
            return Ok(());
        }
        match sent(metadata) {
            Some(token) if self.matches(token) => Ok(()),
            Some(_) => Err(Status::unauthenticated(
                "the token is invalid; use the token file that the servers were started with",
            )),
            None => {
                Err(Status::unauthenticated("a token is needed; give --token-file FILE or set UNDB_TOKEN"))
            }
        }
    }
}

/// The token of a call.
pub fn sent(metadata: &MetadataMap) -> Option<&str> {
    metadata.get(KEY)?.to_str().ok()?.strip_prefix("Bearer ")
}

/// Takes as long for a wrong first byte as for a wrong last one.
fn equal(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |diff, (x, y)| diff | (x ^ y)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn called_with(bearer: Option<&str>) -> Request<()> {
        Bearer::new(bearer).expect("visible").call(Request::new(())).expect("adds only")
    }

    #[test]
    fn only_the_right_token_passes() {
        let check = TokenCheck::new(Some("correct-horse"));
        assert!(check.check(called_with(Some("correct-horse")).metadata()).is_ok());
        for wrong in [None, Some("correct-hors"), Some("correct-horsf"), Some("")] {
            let status = check.check(called_with(wrong).metadata()).expect_err("refused");
            assert_eq!(status.code(), tonic::Code::Unauthenticated);
        }
    }

    #[test]
    fn without_a_token_everybody_passes() {
        let check = TokenCheck::new(None);
        assert!(check.check(called_with(None).metadata()).is_ok());
        assert!(check.check(called_with(Some("anything-at-all")).metadata()).is_ok());
    }

    #[test]
    fn a_token_file_that_holds_none_is_refused_with_a_next_step() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("token");
        for (text, want) in
            [("\n", "is empty"), ("short", "invalid length"), ("with space in", "cannot be sent")]
        {
            std::fs::write(&path, text).expect("write");
            let error = read_token_file(&path).expect_err("refused").to_string();
            assert!(error.contains(want) && error.contains("put a line"), "{error}");
        }
        std::fs::write(&path, "\n  correct-horse\nthe-old-one\n").expect("write");
        assert_eq!(read_token_file(&path).expect("fits"), "correct-horse");
    }

    #[test]
    fn the_token_is_not_in_debug_output() {
        let token = "correct-horse";
        assert!(!format!("{:?}", TokenCheck::new(Some(token))).contains(token));
        assert!(!format!("{:?}", Bearer::new(Some(token)).expect("visible")).contains(token));
    }

    #[test]
    fn a_token_is_replaced_while_both_are_valid() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("token");
        let put = |text: &str| std::fs::write(&path, text).expect("write");
        put("the-old-one");
        let tokens = Tokens::open(&path).expect("good");
        let (check, mut bearer) = (TokenCheck::any([tokens.clone()]), Bearer::from(Some(tokens.clone())));
        let mut shown =
            || sent(bearer.call(Request::new(())).expect("adds only").metadata()).map(str::to_owned);
        assert!(!tokens.reload().expect("good"), "nothing has changed");
        for (text, first, accepted) in [
            ("the-old-one\nthe-new-one\n", "the-old-one", [true, true]),
            ("the-new-one\nthe-old-one\n", "the-new-one", [true, true]),
            ("the-new-one\n", "the-new-one", [false, true]),
        ] {
            put(text);
            assert!(tokens.reload().expect("good"));
            assert_eq!(shown().as_deref(), Some(first));
            assert_eq!([check.matches("the-old-one"), check.matches("the-new-one")], accepted);
        }
        put("");
        assert!(tokens.reload().is_err() && check.matches("the-new-one"), "a bad file changes nothing");
    }
}
