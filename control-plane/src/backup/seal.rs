//! Encrypts backups in the format of [age](https://age-encryption.org), and decrypts them.

// Most operators have keys of the older kind, X25519: Debian's `age-keygen` makes no others.
#![allow(deprecated, reason = "new keys of that kind are discouraged, but existing ones must work")]

use age::secrecy::SecretString;
use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, scrypt, x25519};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

/// Encrypts backups for their recipients.
pub struct Seal {
    /// None with a passphrase.
    keys: Vec<Box<dyn Recipient + Send + Sync>>,
    kind: Kind,
}

/// age does not mix these in one file.
enum Kind {
    Classic,
    PostQuantum,
    Passphrase(SecretString),
}

/// Decrypts backups.
pub struct Key(Vec<Box<dyn Identity + Send + Sync>>);

#[derive(Debug, thiserror::Error)]
pub enum BadRecipient {
    #[error("no recipient is given; generate a key with `age-keygen -o backup.key`")]
    Missing,
    #[error("recipient {at} is not the public key of age, which begins with age1")]
    NoKey { at: usize },
    #[error("recipients that begin with age1pq1 cannot be combined with others")]
    Mixed,
}

#[derive(Debug, thiserror::Error)]
pub enum BadSecret {
    #[error("cannot read {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{} is empty", path.display())]
    Empty { path: PathBuf },
}

#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    #[error("it is encrypted for another key or passphrase")]
    OtherKey,
    #[error("its passphrase would take too long to verify")]
    TooSlow,
    #[error("it is not encrypted with age, or its header is damaged")]
    NotSealed(#[source] DecryptError),
}

impl Seal {
    /// `keys` are public keys, as `age-keygen` prints them.
    pub fn for_keys<T: AsRef<str>>(keys: &[T]) -> Result<Self, BadRecipient> {
        let is_post_quantum = |key: &T| key.as_ref().trim().starts_with("age1pq1");
        let are_post_quantum = keys.first().map(is_post_quantum).ok_or(BadRecipient::Missing)?;
        if keys.iter().any(|key| is_post_quantum(key) != are_post_quantum) {
            return Err(BadRecipient::Mixed);
        }
        let parse = |(at, key): (usize, &T)| -> Result<Box<dyn Recipient + Send + Sync>, BadRecipient> {
            let (key, bad) = (key.as_ref().trim(), |_| BadRecipient::NoKey { at: at + 1 });
            Ok(if are_post_quantum {
                Box::new(key.parse::<pq::Recipient>().map_err(bad)?)
            } else {
                Box::new(key.parse::<x25519::Recipient>().map_err(bad)?)
            })
        };
        let keys = keys.iter().enumerate().map(parse).collect::<Result<_, _>>()?;
        Ok(Self { keys, kind: if are_post_quantum { Kind::PostQuantum } else { Kind::Classic } })
    }

    pub fn by_passphrase_in(file: &Path) -> Result<Self, BadSecret> {
        Ok(Self { keys: Vec::new(), kind: Kind::Passphrase(passphrase(file)?) })
    }

    /// Encrypts what is written to the result, which must be finished. Also returns a key to verify this one backup
    /// with. The key is new, so that neither voters nor operators need the recipients' keys for that.
    pub(super) fn encrypt<W: Write>(&self, to: W) -> io::Result<(StreamWriter<W>, Key)> {
        let (own, key): (Box<dyn Recipient>, Key) = match &self.kind {
            Kind::Classic => {
                let identity = x25519::Identity::generate();
                (Box::new(identity.to_public()), Key(vec![Box::new(identity)]))
            }
            Kind::PostQuantum => {
                let identity = pq::Identity::generate();
                (Box::new(identity.to_public()), Key(vec![Box::new(identity)]))
            }
            Kind::Passphrase(passphrase) => {
                let mut recipient = scrypt::Recipient::new(passphrase.clone());
                recipient.set_work_factor(WORK);
                (Box::new(recipient), Key::from_passphrase(passphrase.clone()))
            }
        };
        let recipients = self.keys.iter().map(|key| &**key as &dyn Recipient).chain([&*own]);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        Ok((encryptor.wrap_output(to)?, key))
    }
}

impl Key {
    /// The private keys in a file of `age-keygen`.
    pub fn in_file(path: &Path) -> Result<Self, BadSecret> {
        let failed = |source| BadSecret::File { path: path.to_owned(), source };
        let file = std::fs::File::open(path).map_err(failed)?;
        let keys = IdentityFile::from_buffer(BufReader::new(file)).map_err(failed)?.into_identities();
        let keys = keys.map_err(|error| failed(io::Error::other(error)))?;
        if keys.is_empty() {
            return Err(BadSecret::Empty { path: path.to_owned() });
        }
        Ok(Self(keys))
    }

    pub fn passphrase_in(file: &Path) -> Result<Self, BadSecret> {
        Ok(Self::from_passphrase(passphrase(file)?))
    }

    fn from_passphrase(passphrase: SecretString) -> Self {
        let mut identity = scrypt::Identity::new(passphrase);
        identity.set_max_work_factor(WORK_MAX);
        Self(vec![Box::new(identity)])
    }

    pub fn decrypt<R: Read + Send + 'static>(
        &self,
        from: R,
    ) -> Result<impl Read + Send + 'static + use<R>, Unreadable> {
        let decryptor = Decryptor::new_buffered(BufReader::new(from)).map_err(Unreadable::NotSealed)?;
        let keys = self.0.iter().map(|key| &**key as &dyn Identity);
        decryptor.decrypt(keys).map_err(|error| match error {
            DecryptError::NoMatchingKeys | DecryptError::DecryptionFailed => Unreadable::OtherKey,
            DecryptError::ExcessiveWork { .. } => Unreadable::TooSlow,
            _ => Unreadable::NotSealed(error),
        })
    }
}

fn passphrase(file: &Path) -> Result<SecretString, BadSecret> {
    let failed = |source| BadSecret::File { path: file.to_owned(), source };
    let text = std::fs::read_to_string(file).map_err(failed)?;
    // Editors end the last line.
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(BadSecret::Empty { path: file.to_owned() }),
        passphrase => Ok(SecretString::from(passphrase.to_owned())),
    }
}

/// Attempts to guess a passphrase take about a second and 256 MiB each. By default, age measures how fast this host is,
/// and a busy host could then refuse the backup of an idle one.
const WORK: u8 = 18;
/// Four seconds and 1 GiB.
const WORK_MAX: u8 = 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(seal: &Seal) -> (Vec<u8>, Key) {
        let (mut to, key) = seal.encrypt(Vec::new()).unwrap();
        to.write_all(b"content").unwrap();
        (to.finish().unwrap(), key)
    }

    fn opened(key: &Key, bytes: Vec<u8>) -> Result<String, Unreadable> {
        let mut text = String::new();
        key.decrypt(io::Cursor::new(bytes))?.read_to_string(&mut text).unwrap();
        Ok(text)
    }

    #[test]
    fn backup_is_readable_for_its_recipients_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (classic, other) = (x25519::Identity::generate(), x25519::Identity::generate());
        let new = pq::Identity::generate();
        let file = |name: &str, secret: SecretString| {
            use age::secrecy::ExposeSecret;
            let path = dir.path().join(name);
            std::fs::write(&path, format!("# a comment\n{}\n", secret.expose_secret())).unwrap();
            path
        };
        let files =
            [file("a", classic.to_string()), file("b", new.to_string()), file("c", other.to_string())];
        let [classic_key, new_key, other_key] = files.map(|path| Key::in_file(&path).unwrap());
        for (recipient, key) in
            [(classic.to_public().to_string(), &classic_key), (new.to_public().to_string(), &new_key)]
        {
            let (bytes, own) = sealed(&Seal::for_keys(&[recipient]).unwrap());
            assert_eq!(opened(key, bytes.clone()).unwrap(), "content");
            assert_eq!(opened(&own, bytes.clone()).unwrap(), "content");
            assert!(matches!(opened(&other_key, bytes), Err(Unreadable::OtherKey)));
        }
        assert!(matches!(opened(&other_key, b"RHUMBBAK".to_vec()), Err(Unreadable::NotSealed(_))));
        let mixed = [classic.to_public().to_string(), new.to_public().to_string()];
        assert!(matches!(Seal::for_keys(&mixed), Err(BadRecipient::Mixed)));
        assert!(matches!(Seal::for_keys(&["age1nonsense"]), Err(BadRecipient::NoKey { at: 1 })));
        assert!(matches!(Seal::for_keys::<&str>(&[]), Err(BadRecipient::Missing)));
    }

    #[test]
    fn passphrase_comes_from_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("passphrase");
        std::fs::write(&path, "\n").unwrap();
        assert!(matches!(Seal::by_passphrase_in(&path), Err(BadSecret::Empty { .. })));
        std::fs::write(&path, "correct horse\n").unwrap();
        let (bytes, _) = sealed(&Seal::by_passphrase_in(&path).unwrap());
        assert_eq!(opened(&Key::passphrase_in(&path).unwrap(), bytes.clone()).unwrap(), "content");
        std::fs::write(&path, "wrong horse").unwrap();
        assert!(matches!(opened(&Key::passphrase_in(&path).unwrap(), bytes), Err(Unreadable::OtherKey)));
    }
}
