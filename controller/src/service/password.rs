//! Passwords for guests. The caller is shown the password; the log, hosts and guests get only its hash.

use api::{error::ApiError, proto};
use sha_crypt::{Sha512Params, sha512_crypt_b64};

use crate::call::Call;

/// The one user that every image has.
pub(super) const ROOT: &str = "root";
/// Characters for passwords, five bits each. Characters that look alike are left out.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// Password length in characters, which gives 100 bits.
const LENGTH: usize = 20;
/// The fewest rounds that SHA-crypt allows. More rounds protect only guessable passwords, and these passwords cannot be guessed.
const ROUNDS: usize = 1000;

pub(super) struct Password {
    text: String,
    /// The hash in the form of /etc/shadow.
    pub hash: String,
}

impl Password {
    /// Makes the password of this call; a retry makes the same.
    pub fn of<T>(call: &Call<T>) -> Result<Self, ApiError> {
        Self::from_secret(call.secret("trefoil 2026 guest password")?)
    }

    fn from_secret(secret: [u8; 32]) -> Result<Self, ApiError> {
        let mut text: String = secret.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect();
        let salt = text.split_off(LENGTH);
        let hash =
            Sha512Params::new(ROUNDS).and_then(|rounds| sha512_crypt_b64(text.as_bytes(), salt.as_bytes(), &rounds));
        let hash = hash.map_err(|e| ApiError::internal(format!("a password cannot be hashed: {e:?}")))?;
        Ok(Self { text, hash: format!("$6$rounds={ROUNDS}${salt}${hash}") })
    }

    pub fn login(self, user: &str) -> proto::Login {
        proto::Login { user: user.into(), password: self.text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_the_c_library() {
        let password = Password::from_secret(std::array::from_fn(|at| at as u8)).unwrap();
        assert_eq!(password.text, "abcdefghijkmnpqrstuv");
        // perl -e 'print crypt("abcdefghijkmnpqrstuv", q($6$rounds=1000$wxyz23456789))'
        assert_eq!(
            password.hash,
            "$6$rounds=1000$wxyz23456789$udxERcU28x6GMaRlsqqb4HNIeuDXxmzceRNBcrM76hjGwbgjoaSDbFWB/C93JGJ/WA2sNW4L0sTMO1C3uq2390"
        );
    }
}
