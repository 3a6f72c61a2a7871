//! Encrypts what broker names exchange of the catalog, with or without TLS.
//!
//! The key comes from the secret of the inner user. So users' secrets cannot be read on the way, and a stranger who
//! registers a broker can neither learn them nor answer with users of its own. Without access control the secret is empty,
//! and this is only a checksum.
//!
//! ```text
//! envelope := salt [16] | ChaCha20-Poly1305 of the JSON, with the key HKDF-SHA256(salt, secret, context)
//! ```
//! The context of an answer is the salt of its call, so that no other answer can be passed off for it.

use raftmq_host::process::random_number;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce},
    hkdf::{HKDF_SHA256, Salt},
};
use serde::{Serialize, de::DeserializeOwned};

const SALT_BYTES: usize = 16;
const LABEL: &[u8] = b"raftmq catalog 1";

/// Each key is used once, so the nonce can be constant.
fn key(secret: &str, salt: &[u8], context: &[u8]) -> (LessSafeKey, Nonce) {
    let (extracted, info) = (
        Salt::new(HKDF_SHA256, salt).extract(secret.as_bytes()),
        [LABEL, context],
    );
    let key = extracted
        .expand(&info, &CHACHA20_POLY1305)
        .expect("one key is far below the limit of HKDF");
    (
        LessSafeKey::new(key.into()),
        Nonce::assume_unique_for_key([0; 12]),
    )
}

/// Returns the context of the answer to this call.
pub fn context_after(call: &[u8]) -> &[u8] {
    call.get(..SALT_BYTES).unwrap_or_default()
}

pub fn seal(secret: &str, context: &[u8], value: &impl Serialize) -> Vec<u8> {
    let salt = [random_number(), random_number()].map(u64::to_le_bytes);
    let mut content = serde_json::to_vec(value).expect("calls and answers are plain data");
    let (key, nonce) = key(secret, salt.as_flattened(), context);
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut content)
        .expect("a frame is far below the limit of the cipher");
    [salt.as_flattened(), &content].concat()
}

/// Returns `None` if the secret or the context is another, or a byte has changed.
pub fn open<T: DeserializeOwned>(secret: &str, context: &[u8], envelope: &[u8]) -> Option<T> {
    let (salt, content) = envelope.split_at_checked(SALT_BYTES)?;
    let ((key, nonce), mut content) = (key(secret, salt, context), content.to_vec());
    serde_json::from_slice(key.open_in_place(nonce, Aad::empty(), &mut content).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_opens_the_answer_to_the_same_call() {
        let (call, other_call) = (seal("inner", b"", &1), seal("inner", b"", &1));
        let mut answer = seal("inner", context_after(&call), &"a user's secret");
        assert!(!answer.windows(6).any(|part| part == b"secret"));
        let opened =
            |secret, call, answer: &[u8]| open::<String>(secret, context_after(call), answer);
        assert_eq!(opened("inner", &call, &answer).unwrap(), "a user's secret");
        assert_eq!(opened("", &call, &answer), None);
        assert_eq!(opened("inner", &other_call, &answer), None);
        answer[SALT_BYTES] ^= 1;
        assert_eq!(opened("inner", &call, &answer), None);
        assert_eq!(opened("inner", &call, b"short"), None);
    }
}
