//! Signatures of remoting requests: HMAC-SHA1 over the values of the fields, in the order of their names, and the
//! body. No time is signed, so only TLS protects against replay.
//!
//! Nor are the request code and the names of the fields, so a server could turn what a broker has asked it into another
//! request of that super user. Our own requests therefore begin their content with a *binding*, a digest of both. It is
//! recognised by the content, so renaming its field does not remove it. To RocketMQ it is just a field.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hmac::{Hmac, Mac as _};
use raftmq_remoting::{ExtFields, RemotingCommand, RequestCode};
use sha1::{Digest as _, Sha1};

use crate::{Credentials, Secret};

const ACCESS_KEY: &str = "AccessKey";
const SIGNATURE: &str = "Signature";
const SECURITY_TOKEN: &str = "SecurityToken";

/// The field of the binding, which sorts first, and the start of its value.
const BINDING: &str = "0binding";
const BINDING_MARK: &str = "raftmq-binding:";

/// Fields that some clients add after signing: Java up to 4.9.3, Java with a zone, and Go with a token. None of them
/// changes what a request may do.
const ADDED_LATE: [&[&str]; 3] = [
    &["_UNIQUE_KEY_QUERY"],
    &["__ZONE_NAME", "__ZONE_MODE"],
    &[SECURITY_TOKEN],
];

/// Returns the user that a request claims to come from.
pub fn access_key(command: &RemotingCommand) -> Option<&str> {
    command
        .ext_fields
        .get(ACCESS_KEY)
        .filter(|name| !name.is_empty())
}

/// Whether the request was signed with this secret.
pub fn verify(command: &RemotingCommand, secret: &Secret) -> bool {
    let mut claimed = [0; 24];
    let Ok(length) = STANDARD.decode_slice(command.ext_fields.text(SIGNATURE), &mut claimed) else {
        return false;
    };
    let fits = |unsigned: &[&str]| {
        let fields = signed_fields(command, unsigned);
        keeps_binding(command, &fields)
            && digest(&fields, &command.body, secret)
                .verify_slice(&claimed[..length])
                .is_ok()
    };
    fits(&[])
        || ADDED_LATE
            .into_iter()
            .any(|late| late.iter().any(|name| command.ext_fields.contains(name)) && fits(late))
}

/// Removes the proof of identity from fields that are passed on to another client, which could replay it.
pub fn strip(fields: &mut ExtFields) {
    for name in [ACCESS_KEY, SIGNATURE, SECURITY_TOKEN, BINDING] {
        fields.remove(name);
    }
}

pub(crate) fn sign(command: &mut RemotingCommand, credentials: &Credentials) {
    command
        .ext_fields
        .insert(ACCESS_KEY, &credentials.access_key);
    // Sends are signed as by any other client, and as cheaply.
    if !RequestCode(command.code).is_send() {
        let binding = binding(command.code, &signed_fields(command, &[BINDING]));
        command.ext_fields.insert(BINDING, binding);
    }
    let digest = digest(
        &signed_fields(command, &[]),
        &command.body,
        &credentials.secret_key,
    )
    .finalize();
    command
        .ext_fields
        .insert(SIGNATURE, STANDARD.encode(digest.into_bytes()));
}

fn binding(code: i32, fields: &[(&str, &str)]) -> String {
    let mut shape = Sha1::new_with_prefix(code.to_be_bytes());
    for (name, value) in fields {
        shape.update(format!("{} {name} {} ", name.len(), value.len()));
    }
    format!("{BINDING_MARK}{}", STANDARD.encode(shape.finalize()))
}

fn keeps_binding(command: &RemotingCommand, fields: &[(&str, &str)]) -> bool {
    let content = fields
        .iter()
        .flat_map(|(_, value)| value.as_bytes())
        .chain(&command.body[..]);
    let is_bound = content.take(BINDING_MARK.len()).eq(BINDING_MARK.as_bytes());
    !is_bound
        || matches!(fields, [(BINDING, value), rest @ ..] if *value == binding(command.code, rest))
}

fn signed_fields<'a>(command: &'a RemotingCommand, unsigned: &[&str]) -> Vec<(&'a str, &'a str)> {
    let mut fields = Vec::with_capacity(command.ext_fields.len());
    fields.extend(
        command
            .ext_fields
            .iter()
            .filter(|(name, _)| *name != SIGNATURE && !unsigned.contains(name)),
    );
    // The order of Java's strings, which for ASCII is that of the bytes.
    if fields.iter().all(|(name, _)| name.is_ascii()) {
        fields.sort_unstable_by(|(a, _), (b, _)| a.bytes().cmp(b.bytes()));
    } else {
        fields.sort_unstable_by(|(a, _), (b, _)| a.encode_utf16().cmp(b.encode_utf16()));
    }
    fields
}

fn digest(fields: &[(&str, &str)], body: &[u8], secret: &Secret) -> Hmac<Sha1> {
    let mut mac = Hmac::<Sha1>::new_from_slice(secret.expose().as_bytes())
        .expect("HMAC takes a key of any length");
    for (_, value) in fields {
        mac.update(value.as_bytes());
    }
    mac.update(body);
    mac
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_request_cannot_be_turned_into_another() {
        let credentials =
            Credentials::from_json(r#"{"accessKey":"inner","secretKey":"s"}"#).unwrap();
        let mut signed =
            RemotingCommand::request(RequestCode::GET_TOPIC_CONFIG).with_ext("topic", "T");
        for _ in 0..2 {
            credentials.sign(&mut signed);
            assert!(verify(&signed, &credentials.secret_key));
        }
        let moved = signed.clone().with_ext("topic", "").with_body("T");
        signed.code = RequestCode::DELETE_TOPIC_IN_BROKER.0;
        let (head, tail) = signed.ext_fields.text(BINDING).split_at(3);
        let mut hidden = signed.clone().with_ext("1", head).with_ext("2", tail);
        hidden.ext_fields.remove(BINDING);
        assert!(
            ![moved, signed, hidden]
                .iter()
                .any(|changed| verify(changed, &credentials.secret_key))
        );
    }

    #[test]
    fn a_signature_covers_every_field_and_the_body() {
        let credentials = Credentials {
            access_key: "what ".into(),
            secret_key: Secret::new("Jefe"),
        };
        let mut signed = RemotingCommand::request(RequestCode::SEND_MESSAGE)
            .with_ext("b", "want ")
            .with_ext("a", "do ya ")
            .with_body("for nothing?");
        credentials.sign(&mut signed);
        // The second test case of RFC 2202.
        assert_eq!(
            signed.ext_fields.text(SIGNATURE),
            "7/zfauXrL6LSdBbV8YTfnCWafHk="
        );
        let secret = &credentials.secret_key;
        assert!(verify(&signed, secret) && !verify(&signed, &Secret::new("jefe")));
        assert!(verify(
            &signed.clone().with_ext("_UNIQUE_KEY_QUERY", true),
            secret
        ));
        for (name, value) in [("a", "x"), ("c", "x"), (SIGNATURE, ""), (SIGNATURE, "7/zf")] {
            assert!(
                !verify(&signed.clone().with_ext(name, value), secret),
                "{name}={value}"
            );
        }
        assert!(!verify(&signed.with_body("x"), secret));
    }
}
