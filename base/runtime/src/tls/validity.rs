//! Reads the two fields of a certificate that the TLS library does not expose: its expiry and its common name.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Tag, Tagged};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Verifiers accept no more intermediate certificates than this.
const INTERMEDIATES_MAX: usize = 6;

type Certificate = CertificateInner<Raw>;

/// Returns the Unix time after which peers reject the first DER certificate of `chain`, or `None` if it is malformed.
///
/// That is the earliest expiry on its longest-lived path through the rest of `chain` to one of `roots`.
pub fn chain_expiry(chain: &[impl AsRef<[u8]>], roots: &[impl AsRef<[u8]>]) -> Option<i64> {
    fn parse(certificates: &[impl AsRef<[u8]>]) -> Vec<Certificate> {
        certificates.iter().filter_map(|der| Certificate::from_der(der.as_ref()).ok()).collect()
    }
    let (leaf, intermediates) = chain.split_first()?;
    let leaf = Certificate::from_der(leaf.as_ref()).ok()?;
    path_expiry(&leaf, &parse(intermediates), &parse(roots), INTERMEDIATES_MAX).try_into().ok()
}

fn path_expiry(
    certificate: &Certificate,
    intermediates: &[Certificate],
    roots: &[Certificate],
    depth: usize,
) -> u64 {
    let not_after = |of: &Certificate| of.tbs_certificate().validity().not_after.to_unix_duration().as_secs();
    let own = certificate.tbs_certificate();
    let is_issuer = |other: &&Certificate| other.tbs_certificate().subject() == own.issuer();
    let has_issuer = depth > 0 && own.subject() != own.issuer();
    let through = intermediates.iter().filter(|_| has_issuer).filter(is_issuer);
    let through = through.map(|issuer| path_expiry(issuer, intermediates, roots, depth - 1));
    let issuer_expiry = through.chain(roots.iter().filter(is_issuer).map(not_after)).max();
    not_after(certificate).min(issuer_expiry.unwrap_or(u64::MAX))
}

/// Returns the common name of a DER certificate's subject. A subject with two common names is ambiguous, and has none.
pub fn common_name(der: &[u8]) -> Option<String> {
    let certificate = CertificateInner::<Raw>::from_der(der).ok()?;
    let mut names = certificate.tbs_certificate().subject().iter().filter(|field| field.oid == COMMON_NAME);
    let name = &names.next()?.value;
    let is_text = matches!(name.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String);
    String::from_utf8(name.value().to_vec()).ok().filter(|_| is_text && names.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn not_after(der: &[u8]) -> Option<i64> {
        chain_expiry(&[der], &[der])
    }

    #[test]
    fn a_chain_expires_with_the_first_certificate_on_its_path() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let issue = |name: &str, issuer: &str, day: u8| {
            let named = |name: &str| {
                let mut params = rcgen::CertificateParams::default();
                params.distinguished_name.push(rcgen::DnType::CommonName, name);
                params.not_after = rcgen::date_time_ymd(1970, 1, 1 + day);
                params
            };
            named(name)
                .signed_by(&key, &rcgen::Issuer::new(named(issuer), &key))
                .expect("signed")
                .der()
                .to_vec()
        };
        let expiry_day = |[leaf, intermediate, root]: [u8; 3], other_root: &str| {
            let chain = [issue("leaf", "intermediate", leaf), issue("intermediate", "root", intermediate)];
            let roots = [issue(other_root, other_root, 1), issue("root", "root", root)];
            chain_expiry(&chain, &roots).map(|seconds| seconds / 86_400)
        };
        for days in [[5, 20, 30], [20, 5, 30], [20, 30, 5]] {
            assert_eq!(expiry_day(days, "unrelated"), Some(5), "{days:?}");
        }
        assert_eq!(expiry_day([20, 25, 30], "root"), Some(20), "a root that was renewed does not count");
    }

    #[test]
    fn the_end_of_a_certificate_is_found() {
        // Certificates encode years before and after 2050 differently.
        let dates = [((1970, 1, 1), 0), ((2024, 2, 29), 1_709_164_800), ((2050, 1, 1), 2_524_608_000)];
        for ((year, month, day), want) in dates {
            let key = rcgen::KeyPair::generate().expect("a key");
            let mut params = rcgen::CertificateParams::new(vec!["a.b".into()]).expect("params");
            params.not_after = rcgen::date_time_ymd(year, month, day);
            assert_eq!(not_after(params.self_signed(&key).expect("signed").der()), Some(want));
        }
    }

    #[test]
    fn the_name_is_that_of_the_subject_and_not_of_the_issuer() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let named = |name: &str| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name.push(rcgen::DnType::OrganizationName, "shop");
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params
        };
        let issuer = rcgen::Issuer::new(named("authority"), &key);
        let certificate = named("billing").signed_by(&key, &issuer).expect("signed");
        assert_eq!(common_name(certificate.der()).as_deref(), Some("billing"));
    }

    #[test]
    fn bytes_that_are_no_certificate_give_nothing() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new(vec!["a.b".into()]).expect("params");
        let der = params.self_signed(&key).expect("signed").der().to_vec();
        for cut in 0..der.len() {
            assert_eq!(not_after(&der[..cut]), None, "cut at {cut}");
        }
        for at in 0..der.len().min(200) {
            let mut bad = der.clone();
            bad[at] = bad[at].wrapping_add(0x81);
            let _no_panic = (not_after(&bad), common_name(&bad));
        }
        assert_eq!(not_after(&[0x30, 0x84, 0xff, 0xff, 0xff, 0xff]), None);
    }
}
