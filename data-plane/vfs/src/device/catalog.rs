//! What the journal says: the names, and where each file lay at its last sync. No I/O.
//!
//! ```text
//! 1 id name       2 name       3 from to       4 id len own kept count extent...
//! ```
//! These are the four changes. A name is its length and its UTF-8, an extent has four bytes.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use super::{damaged, put_numbers, take_numbers};

/// The id of all directories.
pub(super) const DIRECTORY: u64 = 0;
/// What a file takes in the journal beside its name and its extents.
const ENTRY_BYTES: usize = 9 * 8;

/// Where a file lies.
#[derive(Clone, Default)]
pub(super) struct Layout {
    pub len: u64,
    /// Up to here the extents have bytes of this file. The rest of it is zeros, whatever they have.
    pub own: u64,
    pub extents: Vec<u32>,
}

pub(super) enum Change {
    Create {
        name: PathBuf,
        id: u64,
    },
    /// With all below it.
    Remove {
        name: PathBuf,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    /// The extents of `layout` follow the first `kept` that the file had.
    Sync {
        id: u64,
        kept: u64,
        layout: Layout,
    },
}

pub(super) struct Catalog {
    /// Paths sort by component, so all below a directory follows it. The root has the empty name, and is not here.
    names: BTreeMap<PathBuf, u64>,
    pub files: BTreeMap<u64, Layout>,
    pub name_bytes_free: usize,
}

impl Catalog {
    pub fn decode(mut bytes: &[u8], name_bytes_max: usize) -> io::Result<Catalog> {
        let mut catalog =
            Catalog { names: BTreeMap::new(), files: BTreeMap::new(), name_bytes_free: name_bytes_max };
        while !bytes.is_empty() {
            let change =
                Change::decode(&mut bytes).ok_or_else(|| damaged("its journal has an unknown change"))?;
            catalog
                .apply(&change)
                .map_err(|error| damaged(format!("its journal contradicts itself ({error})")))?;
        }
        Ok(catalog)
    }

    /// The changes that make this out of nothing.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, &id) in &self.names {
            Change::Create { name: name.clone(), id }.encode(&mut out);
        }
        for (&id, layout) in &self.files {
            Change::Sync { id, kept: 0, layout: layout.clone() }.encode(&mut out);
        }
        out
    }

    pub fn id(&self, name: &Path) -> io::Result<u64> {
        let root = name.as_os_str().is_empty().then_some(DIRECTORY);
        Ok(self.names.get(name).copied().or(root).ok_or(ErrorKind::NotFound)?)
    }

    pub fn check_directory(&self, name: &Path) -> io::Result<()> {
        if self.id(name)? == DIRECTORY { Ok(()) } else { Err(ErrorKind::NotADirectory.into()) }
    }

    pub fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check_directory(dir)?;
        let inside = self.tree(dir).filter(|(name, _)| name.parent() == Some(dir));
        Ok(inside.filter_map(|(name, _)| Some(name.file_name()?.to_str()?.to_owned())).collect())
    }

    /// Gives the files that are gone by it. After an error nothing has changed.
    pub fn apply(&mut self, change: &Change) -> io::Result<Vec<u64>> {
        let mut gone = Vec::new();
        match change {
            Change::Create { name, id } => {
                if self.id(name).is_ok() || self.files.contains_key(id) {
                    return Err(ErrorKind::AlreadyExists.into());
                }
                self.check_directory(name.parent().ok_or(ErrorKind::InvalidInput)?)?;
                self.replace(&[], vec![(name.clone(), *id)])?;
                self.files.extend((*id != DIRECTORY).then(|| (*id, Layout::default())));
            }
            Change::Remove { name } => {
                self.id(name)?;
                let names: Vec<_>;
                (names, gone) = self.tree(name).map(|(name, id)| (name.clone(), *id)).unzip();
                self.replace(&names, Vec::new())?;
            }
            Change::Rename { from, to } => gone.extend(self.rename(from, to)?),
            // A file that has lost its name can still be written and synced.
            Change::Sync { id, kept, layout } => {
                if let Some(file) = self.files.get_mut(id) {
                    (file.len, file.own) = (layout.len, layout.own);
                    file.extents.truncate(*kept as usize);
                    file.extents.extend(&layout.extents);
                }
            }
        }
        gone.retain(|id| self.files.remove(id).is_some());
        Ok(gone)
    }

    /// Gives what it has replaced.
    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<Option<u64>> {
        let (id, replaced) = (self.id(from)?, self.id(to).ok());
        if from == to {
            return Ok(None);
        }
        self.check_directory(to.parent().filter(|_| !to.starts_with(from)).ok_or(ErrorKind::InvalidInput)?)?;
        match (id, replaced) {
            (1.., Some(DIRECTORY)) => return Err(ErrorKind::IsADirectory.into()),
            (DIRECTORY, Some(1..)) => return Err(ErrorKind::NotADirectory.into()),
            _ if self.tree(to).count() > 1 => return Err(ErrorKind::DirectoryNotEmpty.into()),
            _ => {}
        }
        let old: Vec<_> = self.tree(from).chain(self.tree(to)).map(|(name, _)| name.clone()).collect();
        let moved = |name: &Path| to.iter().chain(name.iter().skip(from.iter().count())).collect::<PathBuf>();
        self.replace(&old, self.tree(from).map(|(name, id)| (moved(name), *id)).collect())?;
        Ok(replaced)
    }

    fn replace(&mut self, old: &[PathBuf], new: Vec<(PathBuf, u64)>) -> io::Result<()> {
        let cost = |name: &PathBuf| name.as_os_str().len() + ENTRY_BYTES;
        let free = self.name_bytes_free + old.iter().map(cost).sum::<usize>();
        let full = || {
            io::Error::new(
                ErrorKind::StorageFull,
                "the device has no space for another name in its catalog; add a store",
            )
        };
        self.name_bytes_free =
            free.checked_sub(new.iter().map(|(name, _)| cost(name)).sum()).ok_or_else(full)?;
        for name in old {
            self.names.remove(name);
        }
        self.names.extend(new);
        Ok(())
    }

    /// A name and all below it.
    fn tree<'a>(&'a self, top: &'a Path) -> impl Iterator<Item = (&'a PathBuf, &'a u64)> {
        let from = self.names.range::<Path, _>((Bound::Included(top), Bound::Unbounded));
        from.take_while(move |(name, _)| name.starts_with(top))
    }
}

impl Change {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |numbers: &[u64], names: &[&PathBuf]| {
            put_numbers(out, numbers);
            for name in names.iter().map(|name| name.as_os_str().as_encoded_bytes()) {
                put_numbers(out, &[name.len() as u64]);
                out.extend_from_slice(name);
            }
        };
        match self {
            Change::Create { name, id } => put(&[1, *id], &[name]),
            Change::Remove { name } => put(&[2], &[name]),
            Change::Rename { from, to } => put(&[3], &[from, to]),
            Change::Sync { id, kept, layout: Layout { len, own, extents } } => {
                put(&[4, *id, *len, *own, *kept, extents.len() as u64], &[]);
                out.extend(extents.iter().flat_map(|extent| extent.to_le_bytes()));
            }
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Change> {
        let name = |bytes: &mut &[u8]| {
            let [len] = take_numbers(bytes)?;
            str::from_utf8(bytes.split_off(..usize::try_from(len).ok()?)?).ok().map(PathBuf::from)
        };
        Some(match take_numbers(bytes)? {
            [1] => {
                // New files count on from the highest.
                let [id] = take_numbers(bytes).filter(|[id]| *id < u64::MAX / 2)?;
                Change::Create { id, name: name(bytes)? }
            }
            [2] => Change::Remove { name: name(bytes)? },
            [3] => Change::Rename { from: name(bytes)?, to: name(bytes)? },
            [4] => {
                let [id, len, own, kept, count] = take_numbers(bytes)?;
                let (extents, _) =
                    bytes.split_off(..usize::try_from(count).ok()?.checked_mul(4)?)?.as_chunks();
                let extents = extents.iter().copied().map(u32::from_le_bytes).collect();
                Change::Sync { id, kept, layout: Layout { len, own, extents } }
            }
            _ => return None,
        })
    }
}
