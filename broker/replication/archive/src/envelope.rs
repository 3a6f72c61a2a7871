//! The bytes of a slice or a base in the bucket, plain or encrypted, and compressed or not.
//!
//! ```text
//!  plain      "RMQA" 1 0 C 0 | content
//!  encrypted  "RMQA" 1 1 C 0 | key id, 8 bytes | salt, 16 bytes | content | tag, 16 bytes
//! ```
//! C is 1 if the content was compressed (`compression.rs`), which happens before the encryption, and otherwise 0.
//!
//! The cipher is AES-256-GCM. Each object has a key of its own, derived by HKDF-SHA256 from the configured key and the
//! random salt, so the nonce is zero. The tag also covers the head and the object's name. Plain content needs no
//! checksum here: it has its own.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce},
    digest::{SHA256, digest},
    hkdf::{HKDF_SHA256, Salt},
    rand::{SecureRandom as _, SystemRandom},
};

use crate::compression::{self, Compression};

const PLAIN: [u8; 8] = *b"RMQA\x01\x00\x00\x00";
const ENCRYPTED: [u8; 8] = *b"RMQA\x01\x01\x00\x00";
/// Position of the byte that says whether the content is compressed.
const COMPRESSED_AT: usize = 6;
const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 16;
const HEAD_BYTES: usize = ENCRYPTED.len() + ID_BYTES + SALT_BYTES;
const TAG_BYTES: usize = 16;

/// Why an object cannot be opened.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It was encrypted with a key that is not configured.
    UnknownKey,
    Damaged(&'static str),
}

/// The configured keys. The first one encrypts; without any, objects are plain.
#[derive(Default)]
pub(crate) struct Keys(Vec<[u8; 32]>);

impl fmt::Debug for Keys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} keys", self.0.len())
    }
}

impl Keys {
    /// Reads a file with one key in base64 on each line. The error never contains a key.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
        let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let key = |(number, line): (u32, &str)| {
            let key = STANDARD
                .decode(line)
                .ok()
                .and_then(|bytes| bytes.try_into().ok());
            key.ok_or_else(|| format!("line {number} is not 32 bytes in base64"))
        };
        match lines.map(key).collect::<Result<Vec<_>, _>>()? {
            keys if keys.is_empty() => Err("it has no key".to_owned()),
            keys => Ok(Self(keys)),
        }
    }

    /// Returns the start of an object, to which about `capacity` bytes of content are to be appended.
    pub(crate) fn begin(&self, capacity: usize) -> Vec<u8> {
        let mut object = Vec::with_capacity(HEAD_BYTES + capacity + TAG_BYTES);
        let Some(key) = self.0.first() else {
            object.extend_from_slice(&PLAIN);
            return object;
        };
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new()
            .fill(&mut salt)
            .expect("the system has random numbers");
        object.extend_from_slice(&[&ENCRYPTED[..], &id_of(key), &salt].concat());
        object
    }

    /// Completes an object that was begun with these keys.
    pub(crate) fn seal(&self, mut object: Vec<u8>, name: &str, compression: Compression) -> Bytes {
        let (head, content) = object.split_at(match self.0.is_empty() {
            true => PLAIN.len(),
            false => HEAD_BYTES,
        });
        if compression == Compression::IfWorthwhile
            && let Some(smaller) = compression::compress(head, content)
        {
            object = smaller;
            object[COMPRESSED_AT] = 1;
        }
        if let Some(key) = self.0.first() {
            let (head, content) = object.split_at_mut(HEAD_BYTES);
            let (cipher, nonce, covered) = cipher(key, head, name);
            let tag = cipher.seal_in_place_separate_tag(nonce, covered, content);
            object.extend_from_slice(tag.expect("an object is far below 64 GiB").as_ref());
        }
        object.into()
    }

    /// Returns the id of the key that encrypts.
    pub(crate) fn first_id(&self) -> Option<KeyId> {
        self.0.first().map(id_of)
    }

    pub(crate) fn has(&self, id: KeyId) -> bool {
        self.0.iter().any(|key| id_of(key) == id)
    }

    /// Returns the content of an object. If that is compressed, it may unpack to `bytes_max` bytes.
    pub(crate) fn open(&self, object: Bytes, name: &str, bytes_max: u64) -> Result<Bytes, Fault> {
        let mut kind: [u8; 8] = object.first_chunk().copied().unwrap_or_default();
        let compressed = std::mem::take(&mut kind[COMPRESSED_AT]);
        let content = match (kind, compressed) {
            (PLAIN, 0 | 1) => object.slice(PLAIN.len()..),
            (ENCRYPTED, 0 | 1) if object.len() >= HEAD_BYTES + TAG_BYTES => {
                self.decrypt(object, name)?
            }
            _ => return Err(Fault::Damaged("it is not an object of an archive")),
        };
        if compressed == 0 {
            return Ok(content);
        }
        let unpacked = compression::unpack(&content, bytes_max);
        unpacked.map(Bytes::from).map_err(Fault::Damaged)
    }

    fn decrypt(&self, object: Bytes, name: &str) -> Result<Bytes, Fault> {
        let id = &object[ENCRYPTED.len()..][..ID_BYTES];
        let key = self.0.iter().find(|key| id_of(key) == id);
        let key = key.ok_or(Fault::UnknownKey)?;
        let mut object = Vec::from(object);
        let (head, sealed) = object.split_at_mut(HEAD_BYTES);
        let (cipher, nonce, covered) = cipher(key, head, name);
        let content = cipher.open_in_place(nonce, covered, sealed);
        let length = content
            .map_err(|_| Fault::Damaged("it was changed or renamed after its encryption"))?
            .len();
        Ok(Bytes::from(object).slice(HEAD_BYTES..HEAD_BYTES + length))
    }
}

pub(crate) type KeyId = [u8; ID_BYTES];

fn id_of(key: &[u8; 32]) -> KeyId {
    let hash = digest(&SHA256, &[b"raftmq key id", &key[..]].concat());
    *hash.as_ref().first_chunk().expect("a hash is longer")
}

fn cipher(key: &[u8; 32], head: &[u8], name: &str) -> (LessSafeKey, Nonce, Aad<Vec<u8>>) {
    let secret = Salt::new(HKDF_SHA256, &head[HEAD_BYTES - SALT_BYTES..]).extract(key);
    let own = secret.expand(&[b"raftmq archive"], &AES_256_GCM);
    let own = LessSafeKey::new(own.expect("a key is short").into());
    let covered = Aad::from([head, name.as_bytes()].concat());
    (own, Nonce::assume_unique_for_key([0; 12]), covered)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(bytes: &[u8]) -> Keys {
        let lines: Vec<String> = bytes
            .iter()
            .map(|byte| STANDARD.encode([*byte; 32]))
            .collect();
        Keys::parse(&format!(
            "\u{feff}# newest first\r\n{} \r\n\r\n",
            lines.join("\r\n")
        ))
        .unwrap()
    }

    fn sealed(keys: &Keys) -> Bytes {
        let mut object = keys.begin(0);
        object.extend_from_slice(b"a secret");
        keys.seal(object, "name", Compression::IfWorthwhile)
    }

    #[test]
    fn objects_of_earlier_keys_and_plain_ones_stay_readable() {
        let rotated = keys(&[2, 1]);
        for earlier in [Keys::default(), keys(&[1]), keys(&[2])] {
            assert_eq!(
                rotated.open(sealed(&earlier), "name", 8).unwrap(),
                "a secret"
            );
        }
        assert_eq!(sealed(&Keys::default()), &b"RMQA\x01\0\0\0a secret"[..]);
        assert_eq!(
            keys(&[1]).open(sealed(&rotated), "name", 8),
            Err(Fault::UnknownKey)
        );
        assert_eq!(
            Keys::default().open(sealed(&rotated), "name", 8),
            Err(Fault::UnknownKey)
        );
    }

    #[test]
    fn an_encrypted_object_shows_nothing_and_cannot_be_changed() {
        let keys = keys(&[1]);
        let object = sealed(&keys);
        assert!(!object.windows(6).any(|part| part == b"secret"));
        assert_ne!(object[HEAD_BYTES..], sealed(&keys)[HEAD_BYTES..]);
        assert!(keys.open(object.clone(), "other", 8).is_err());
        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 2;
            assert!(keys.open(changed.into(), "name", 8).is_err(), "byte {at}");
            assert!(
                keys.open(object.slice(..at), "name", 8).is_err(),
                "length {at}"
            );
        }
    }

    #[test]
    fn content_is_compressed_before_it_is_encrypted() {
        let content = b"an order ".repeat(100);
        for keys in [Keys::default(), keys(&[1])] {
            let [large, small] = [Compression::Off, Compression::IfWorthwhile].map(|compression| {
                let mut object = keys.begin(0);
                object.extend_from_slice(&content);
                keys.seal(object, "name", compression)
            });
            assert!(large.len() > 900 && small.len() < 100);
            assert_eq!((large[COMPRESSED_AT], small[COMPRESSED_AT]), (0, 1));
            assert!(keys.open(small.clone(), "name", 899).is_err());
            for object in [large, small] {
                assert_eq!(keys.open(object.clone(), "name", 900).unwrap(), content);
                let mut changed = object.to_vec();
                changed[COMPRESSED_AT] ^= 1;
                assert_ne!(
                    keys.open(changed.into(), "name", 900).ok(),
                    Some(content.clone().into())
                );
            }
        }
    }

    #[test]
    fn a_file_without_a_usable_key_does_not_turn_encryption_off() {
        assert_eq!(Keys::parse("# soon\n").unwrap_err(), "it has no key");
        assert_eq!(
            Keys::parse("\nc2hvcnQ=").unwrap_err(),
            "line 2 is not 32 bytes in base64"
        );
    }
}
