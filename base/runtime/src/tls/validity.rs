//! Reads the two fields of a certificate that the TLS library does not expose: its expiry and its common name.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Tag, Tagged};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Returns the Unix time after which a DER certificate is no longer valid, or `None` if it is malformed.
pub fn not_after(der: &[u8]) -> Option<i64> {
    let certificate = CertificateInner::<Raw>::from_der(der).ok()?;
    certificate.tbs_certificate().validity().not_after.to_unix_duration().as_secs().try_into().ok()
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
