//! Keeps the generated protobuf code in `base/*/generated` current.
//!
//! The code is committed, so that users of UNDB and its SDK do not build a protobuf compiler. After you edit a `.proto` file,
//! run `UPDATE=1 cargo test -p undb-codegen`.

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn the_committed_protobuf_code_is_current() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for (folder, file) in [
            ("base/proto/generated", "undb.v1.rs"),
            ("base/gateway/generated", "undb.gateway.v1.rs"),
            ("base/gateway/generated", "descriptor.bin"),
            ("base/relay/generated", "undb.relay.v1.rs"),
        ] {
            let current = std::fs::read(Path::new(env!("OUT_DIR")).join(file)).expect("written by build.rs");
            let path = root.join(folder).join(file);
            if std::fs::read(&path).is_ok_and(|committed| committed == current) {
                continue;
            }
            assert!(
                std::env::var_os("UPDATE").is_some(),
                "{folder}/{file} is out of date; run `UPDATE=1 cargo test -p undb-codegen`"
            );
            std::fs::write(&path, current).expect("a writable file");
        }
    }
}
