//! The subject of a certificate as text, in the form of RFC 2253.
//!
//! The RFC leaves some choices open. They are made as in Java, because Kafka's users are named by Java's text.

use std::fmt::Write as _;

use x509_parser::asn1_rs::{Any, Tag, ToDer as _};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The attributes that have a keyword. Any other one is written as its object identifier.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Characters that get a backslash wherever they are in a value.
const SPECIAL: &str = ",=+<>#;\"\\";
/// Characters that get a backslash at the beginning and at the end of a value.
const BLANKS: [char; 2] = [' ', '\r'];

/// Returns `name` as text, such as `CN=billing,O=Shop`. The last part of the encoding comes first.
pub(super) fn rfc2253(name: &X509Name<'_>) -> String {
    let mut parts = Vec::new();
    for part in name.iter() {
        let attributes: Vec<String> = part.iter().map(attribute).collect();
        parts.push(attributes.join("+"));
    }
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let identifier = attribute.attr_type().to_id_string();
    let value = attribute.attr_value();
    let Some((_, keyword)) = KEYWORDS.iter().find(|(known, _)| *known == identifier) else {
        return format!("{identifier}={}", hexadecimal(value));
    };
    match text(value) {
        Some(text) => format!("{keyword}={}", escaped(&text)),
        None => format!("{keyword}={}", hexadecimal(value)),
    }
}

/// Decodes a string; `None` for any other type. Invalid bytes also give `None`, because a replacement character would
/// let two subjects have the same text.
fn text(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String => String::from_utf8(value.data.to_vec()).ok(),
        Tag::PrintableString | Tag::T61String | Tag::Ia5String | Tag::GeneralString => {
            Some(value.data.iter().copied().map(char::from).collect())
        }
        Tag::BmpString => {
            let (pairs, []) = value.data.as_chunks::<2>() else { return None };
            let units: Vec<u16> = pairs.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(&units).ok()
        }
        _ => None,
    }
}

/// Returns `#` and the value's DER in hexadecimal digits.
fn hexadecimal(value: &Any<'_>) -> String {
    let mut digits = String::from("#");
    for byte in value.to_der_vec().unwrap_or_default() {
        let _ = write!(digits, "{byte:02x}");
    }
    digits
}

fn escaped(value: &str) -> String {
    let start = value.len() - value.trim_start_matches(BLANKS).len();
    let end = value.trim_end_matches(BLANKS).len();
    let mut escaped = String::new();
    for (position, character) in value.char_indices() {
        if character == '\0' {
            escaped.push_str("\\00");
            continue;
        }
        let is_outer_blank = !(start..end).contains(&position);
        if is_outer_blank || SPECIAL.contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue};

    use crate::system::tls::authority::generate_key;
    use crate::system::tls::inspect;

    fn subject(attributes: Vec<(DnType, DnValue)>) -> String {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = DistinguishedName::new();
        for (kind, value) in attributes {
            parameters.distinguished_name.push(kind, value);
        }
        let certificate = parameters.self_signed(&generate_key().expect("a key")).expect("a certificate");
        inspect(&certificate.pem()).expect("is valid").remove(0).rfc2253_name
    }

    #[test]
    fn subject_is_written_as_java_writes_it() {
        let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        let attributes = vec![
            (DnType::CountryName, DnValue::PrintableString("DE".try_into().expect("printable"))),
            (DnType::OrganizationName, DnValue::BmpString("Bär".try_into().expect("in the first plane"))),
            (DnType::CommonName, "billing".into()),
            (email, DnValue::Ia5String("a@b".try_into().expect("ASCII"))),
        ];
        assert_eq!(subject(attributes), "1.2.840.113549.1.9.1=#1603614062,CN=billing,O=Bär,C=DE");
    }

    #[test]
    fn value_cannot_pose_as_further_attributes() {
        let common_name = |value: &str| subject(vec![(DnType::CommonName, value.into())]);
        assert_eq!(common_name("ann,OU=root"), r"CN=ann\,OU\=root");
        assert_eq!(common_name("  a b\0#\\ "), r"CN=\ \ a b\00\#\\\ ");
    }
}
