//! Tiers and devices for the stores of `undb dev`.

use std::path::{Path, PathBuf};
use undb_spec::ByteSize;
use undb_store::StorageConfig;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Storage (use the same values at every start)")]
pub struct StorageFlags {
    /// Parent directory for the stores' logs (storage.log)
    #[arg(long, value_name = "DIR")]
    storage_log: Option<PathBuf>,
    /// Parent directory for values moved out of the logs (storage.values)
    #[arg(long, value_name = "DIR")]
    storage_values: Option<PathBuf>,
    /// Parent directory for the disk cache of index blocks and values (storage.cache)
    #[arg(long, value_name = "DIR")]
    storage_cache: Option<PathBuf>,
    /// Size of each store's disk cache
    #[arg(long, value_name = "SIZE", default_value = "256Mi")]
    storage_cache_size: ByteSize,
    /// Keep each store's data in one file of this size, like a block device (storage.device)
    #[arg(long, value_name = "SIZE", conflicts_with_all = ["storage_log", "storage_values"])]
    storage_device: Option<ByteSize>,
}

impl StorageFlags {
    /// For the store of this name in `dir`.
    pub fn of_store(&self, dir: &Path, name: &str) -> StorageConfig {
        // Named by the tier too, so that one directory may be given for several.
        let below = |dir: &Option<PathBuf>, tier| dir.as_ref().map(|dir| dir.join(format!("{name}-{tier}")));
        StorageConfig {
            log: below(&self.storage_log, "log"),
            values: below(&self.storage_values, "values"),
            cache: below(&self.storage_cache, "cache"),
            cache_bytes: self.storage_cache_size.bytes(),
            device: self.storage_device.map(|_| dir.join(name).join("device")),
            device_bytes: self.storage_device.map_or(0, |size| size.bytes()),
            ..StorageConfig::default()
        }
    }
}
