//! Reading values where pointers say they are: log segments and data files, through one cache.

use super::Origin;
use super::entry::{Entry, Place, Pointer};
use super::value_cache::{Slot, ValueCache};
use crate::error::{EngineError, Result, may_read, may_wait};
use crate::gc::data_file::DataReader;
use crate::open_files::{OpenDataFiles, open_data_files};
use crate::options::EngineOptions;
use crate::record::decode_record;
use crate::store_log::StoreLog;
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_types::GroupId;
use undb_vfs::{File, Fs, Part, read_many, read_many_cached, read_many_once};

const SPANS_AT_ONCE_MAX: usize = 128;
const SPAN_BYTES_MAX: u32 = 4 << 20;

/// Records that one read covers, each with the number of its row.
type Run = [(Pointer, usize)];

/// How a batch of records is read from the disk.
#[derive(Clone, Copy)]
enum Access {
    /// Adjacent records share one read, which need not fill the cache tier.
    Scan,
    /// Like a scan, but large reads bypass the page cache too.
    Once,
    /// Each distinct record has its own read, because the cache tier finds a record only by its exact offset and length. This also
    /// keeps the value of one get from holding the memory of another.
    Point,
}

/// Values by pointer.
pub struct Values {
    fs: Arc<dyn Fs>,
    log: StoreLog,
    data_dir: PathBuf,
    pub(crate) files: OpenDataFiles,
    /// Reads of one caller at the disk. Each may keep a file open.
    spans_at_once: usize,
    pub(super) cache: ValueCache,
}

impl Values {
    /// Reads the log and the data files in `data_dir`.
    pub fn new(fs: Arc<dyn Fs>, log: StoreLog, data_dir: &Path, options: &EngineOptions) -> Values {
        Values {
            fs,
            log,
            data_dir: data_dir.into(),
            files: open_data_files(options),
            spans_at_once: (options.data_files_open_max / 2).clamp(1, SPANS_AT_ONCE_MAX),
            cache: ValueCache::new(options.value_cache_bytes),
        }
    }

    /// The value of an entry. Checks the record's checksum, key and length.
    pub fn read(&self, group: GroupId, key: &[u8], entry: &Entry) -> Result<Bytes> {
        let pointer = match &entry.place {
            Place::Inline(value) => return Ok(value.clone()),
            Place::At(pointer) => *pointer,
        };
        let slot = Slot::of(group, key);
        if let Some(value) = self.cache.get(slot, pointer) {
            return Ok(value);
        }
        let value = self.read_uncached(key, pointer, entry.meta.value_len)?;
        // It lies in the memory of its record, which is hardly larger unless the key is long.
        let is_compact = key.len() <= value.len() / 16;
        self.cache.keep(
            slot,
            entry,
            || if is_compact { value.clone() } else { Bytes::copy_from_slice(&value) },
        );
        Ok(value)
    }

    /// The values of many entries: neighbours in one read, and all reads at the disk at once. For scans and garbage collection,
    /// which put nothing into the cache: they would push out what is read again and again. The caller keeps the files from being
    /// deleted.
    pub fn read_all(&self, group: GroupId, rows: &[(Bytes, Entry)]) -> Vec<Result<Bytes>> {
        self.read_missing(rows, Access::Scan, |nth, pointer| {
            self.cache.peek(Slot::of(group, &rows[nth].0), pointer)
        })
    }

    /// The same for values that nobody will read again soon. They need not enter the page cache either.
    pub fn read_all_once(&self, group: GroupId, rows: &[(Bytes, Entry)]) -> Vec<Result<Bytes>> {
        self.read_missing(rows, Access::Once, |nth, pointer| {
            self.cache.peek(Slot::of(group, &rows[nth].0), pointer)
        })
    }

    /// The same for values that are likely to be asked for again: they go through the cache, as those of `read` do.
    pub fn read_all_cached(&self, group: GroupId, rows: &[(Bytes, Entry)]) -> Vec<Result<Bytes>> {
        self.read_through_cache(group, rows, Access::Scan)
    }

    /// Reads the values of gets together. They fill the value cache and the cache tier as those of `read` do. The caller keeps the
    /// files from being deleted.
    pub fn read_points(&self, group: GroupId, rows: &[(Bytes, Entry)]) -> Vec<Result<Bytes>> {
        self.read_through_cache(group, rows, Access::Point)
    }

    fn read_through_cache(
        &self,
        group: GroupId,
        rows: &[(Bytes, Entry)],
        access: Access,
    ) -> Vec<Result<Bytes>> {
        let mut missed = Vec::new();
        let values = self.read_missing(rows, access, |nth, pointer| {
            let slot = Slot::of(group, &rows[nth].0);
            let found = self.cache.get(slot, pointer);
            missed.extend(found.is_none().then_some((slot, nth)));
            found
        });
        for (slot, nth) in missed {
            if let Ok(value) = &values[nth] {
                self.cache.keep(slot, &rows[nth].1, || Bytes::copy_from_slice(value));
            }
        }
        values
    }

    /// The same for rows of any trees, past the cache.
    pub fn read_all_uncached(&self, rows: &[(Bytes, Entry)]) -> Vec<Result<Bytes>> {
        self.read_missing(rows, Access::Scan, |_, _| None)
    }

    fn read_missing(
        &self,
        rows: &[(Bytes, Entry)],
        access: Access,
        mut cached: impl FnMut(usize, Pointer) -> Option<Bytes>,
    ) -> Vec<Result<Bytes>> {
        let (mut values, mut wanted) = (Vec::with_capacity(rows.len()), Vec::new());
        for (nth, (_, entry)) in rows.iter().enumerate() {
            let found = match &entry.place {
                Place::Inline(value) => Some(value.clone()),
                Place::At(pointer) => cached(nth, *pointer),
            };
            wanted.extend(entry.pointer().filter(|_| found.is_none()).map(|pointer| (pointer, nth)));
            values.push(found.map(Ok));
        }
        wanted.sort_unstable();
        let shares_read = |a: Pointer, b: Pointer| match access {
            Access::Scan | Access::Once => is_followed_by(a, b),
            Access::Point => a == b,
        };
        let runs: Vec<_> = wanted.chunk_by(|(a, _), (b, _)| shares_read(*a, *b)).collect();
        for runs in runs.chunks(self.spans_at_once) {
            self.read_runs(runs, access, |run, read| {
                for (pointer, nth) in run.iter().copied() {
                    let (key, value_len) = (&rows[nth].0, rows[nth].1.meta.value_len);
                    let from = (pointer.offset - run[0].0.offset) as usize;
                    let record =
                        read.as_ref().map(|bytes| bytes.slice(from..from + pointer.record_len as usize));
                    values[nth] = Some(match record {
                        Some(record) => self.unpack(&record, key, pointer, value_len),
                        // A bad sector costs the values on it, and not their neighbours.
                        None => self.read_uncached(key, pointer, value_len),
                    });
                }
            });
        }
        values.into_iter().map(|value| value.expect("every run is answered")).collect()
    }

    /// As `read`, past the cache: for checks.
    pub fn read_uncached(&self, key: &[u8], pointer: Pointer, value_len: u32) -> Result<Bytes> {
        self.unpack(&self.read_bytes(pointer)?, key, pointer, value_len)
    }

    /// Gives `each` every run with its bytes; none for what is not in its file yet, or cannot be read.
    fn read_runs(&self, runs: &[&Run], access: Access, mut each: impl FnMut(&Run, Option<Bytes>)) {
        let mut filed = Vec::new();
        for run in runs {
            match self.file_with(span(run)) {
                Some(file) => filed.push((*run, file)),
                None => each(run, None),
            }
        }
        let parts = filed.iter().map(|(run, file)| {
            let Pointer { offset, record_len, .. } = span(run);
            Part { file: &**file, offset, len: record_len as usize }
        });
        let parts: Vec<_> = parts.collect();
        let deliver = |nth: usize, read: std::io::Result<Bytes>| each(filed[nth].0, read.ok());
        match access {
            Access::Scan => read_many(&parts, deliver),
            Access::Once => read_many_once(&parts, deliver),
            Access::Point => read_many_cached(&parts, deliver),
        }
    }

    fn file_with(&self, Pointer { segment, offset, record_len }: Pointer) -> Option<Arc<dyn File>> {
        // A length from the disk is not allocated unchecked; and such a read keeps a disk busy alone.
        let end = offset.checked_add(record_len.into()).filter(|_| record_len <= SPAN_BYTES_MAX)?;
        match segment.origin {
            Origin::Log => self.log.file_with(segment.id, end),
            Origin::Data => self.data_file(segment.id).ok()?.file_with(end),
        }
    }

    fn read_bytes(&self, pointer: Pointer) -> Result<Bytes> {
        may_read(pointer.record_len.into())?;
        match pointer.segment.origin {
            Origin::Log => self.log.read(pointer.segment.id, pointer.offset, pointer.record_len),
            Origin::Data => self.data_file(pointer.segment.id)?.read(pointer),
        }
    }

    /// The value in the bytes of a record, if that is the one that the index means.
    fn unpack(&self, bytes: &Bytes, key: &[u8], pointer: Pointer, value_len: u32) -> Result<Bytes> {
        let place = || format!("value at {:?} {} + {}", pointer.segment, pointer.offset, pointer.record_len);
        let record = decode_record(bytes).map_err(|e| EngineError::corrupt(place(), e.to_string()))?;
        if record.len != pointer.record_len as usize || record.key != key {
            return Err(EngineError::corrupt(place(), "record of another key or length"));
        }
        let value = match pointer.segment.origin {
            Origin::Log => record.value,
            Origin::Data => self.data_file(pointer.segment.id)?.unpack(record.value, value_len)?,
        };
        if value.len() != value_len as usize {
            return Err(EngineError::corrupt(place(), "value of another length"));
        }
        Ok(value)
    }

    fn data_file(&self, id: u64) -> Result<Arc<DataReader>> {
        if let Some(file) = self.files.get(&id) {
            return Ok(file);
        }
        may_wait()?;
        self.files.get_or_insert_with(&id, || DataReader::open(&*self.fs, &self.data_dir, id).map(Arc::new))
    }

    /// Forgets an open data file that was deleted.
    pub fn forget(&self, id: u64) {
        self.files.remove(&id);
    }
}

/// True when one read gets both and nothing else. So it is in data files, which are sorted by key.
fn is_followed_by(first: Pointer, next: Pointer) -> bool {
    first.segment == next.segment && next.offset - first.offset == u64::from(first.record_len)
}

/// From the first of some neighbours to the end of the last.
fn span(run: &Run) -> Pointer {
    let (first, last) = (run[0].0, run[run.len() - 1].0);
    Pointer { record_len: (last.offset - first.offset) as u32 + last.record_len, ..first }
}
