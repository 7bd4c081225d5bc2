//! Verifies an ID token (OpenID Connect Core 1.0, section 3.1.3.7) that is signed by RS256 or ES256.

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::signature::{ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

/// The provider's clock may differ from the cloud's by this many seconds.
const SKEW: u64 = 300;

pub(super) struct Expected<'a> {
    pub issuer: &'a str,
    pub client: &'a str,
    pub nonce: &'a str,
    /// Seconds since the Unix epoch.
    pub now: [u64; 2],
}

/// Returns the token's claims. `keys` is the provider's key set (RFC 7517).
pub(super) fn verify(token: &str, keys: &Value, expected: &Expected) -> Result<Value> {
    let json = |part: &str| serde_json::from_slice::<Value>(&bytes(part)?).ok();
    let parts = || {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        Some((json(header)?, json(claims)?, signed, bytes(signature)?))
    };
    let (header, claims, signed, signature) = parts().context("the ID token is malformed")?;
    let mut keys = keys["keys"].as_array().into_iter().flatten().filter(|key| key["use"] != "enc");
    let is_signed = keys.any(|key| check(&header["alg"], key, signed.as_bytes(), &signature).is_some());
    ensure!(is_signed, "the ID token has no signature of the provider by RS256 or ES256");
    ensure!(claims["iss"] == expected.issuer, "the ID token is of the issuer {}", claims["iss"]);
    let audience = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
    let is_ours = claims.get("azp").map_or(audience.len() == 1, |party| party == expected.client);
    ensure!(is_ours && audience.iter().any(|one| one == expected.client), "the ID token is for another audience");
    ensure!(claims["nonce"] == expected.nonce, "the ID token has the nonce of another sign-in");
    ensure!(claims["sub"].as_str().is_some_and(|subject| !subject.is_empty()), "the ID token has no subject");
    let [issued, expires] = ["iat", "exp"].map(|name| claims[name].as_f64().unwrap_or_default() as u64);
    let is_fresh = expected.now.iter().any(|now| issued.abs_diff(*now) <= SKEW && *now <= expires.saturating_add(SKEW));
    ensure!(is_fresh, "the ID token has expired, or the provider's clock differs from the cloud's");
    Ok(claims)
}

fn check(algorithm: &Value, key: &Value, signed: &[u8], signature: &[u8]) -> Option<()> {
    let number = |name: &str| bytes(key[name].as_str()?);
    match (algorithm.as_str()?, key["kty"].as_str()?) {
        ("RS256", "RSA") => RsaPublicKeyComponents { n: number("n")?, e: number("e")? }
            .verify(&RSA_PKCS1_2048_8192_SHA256, signed, signature)
            .ok(),
        ("ES256", "EC") => {
            // An uncompressed point begins with 4 (SEC 1, section 2.3.3).
            let point = [vec![4], number("x")?, number("y")?].concat();
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signed, signature).ok()
        }
        _ => None,
    }
}

fn bytes(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use ring::{
        rand::SystemRandom,
        signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair},
    };
    use serde_json::json;

    use super::*;

    #[test]
    fn a_token_with_one_thing_wrong_is_refused_for_that() {
        let (random, text) = (SystemRandom::new(), |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes));
        let new = |()| {
            EcdsaKeyPair::from_pkcs8(&ES256, EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap().as_ref(), &random)
                .unwrap()
        };
        let [key, other] = [(); 2].map(new);
        let point = key.public_key().as_ref();
        let keys = json!({ "keys": [{ "kty": "EC", "x": text(&point[1..33]), "y": text(&point[33..]) }] });
        for (signer, field, value, verdict) in [
            (&key, "aud", json!(["c"]), "good"),
            (&other, "aud", json!("c"), "signature"),
            (&key, "alg", json!("none"), "signature"),
            (&key, "iss", json!("x"), "issuer"),
            (&key, "aud", json!("x"), "audience"),
            (&key, "aud", json!(["c", "x"]), "audience"),
            (&key, "azp", json!("x"), "audience"),
            (&key, "nonce", json!(null), "nonce"),
            (&key, "sub", json!(""), "subject"),
            (&key, "iat", json!(9000 + 3600), "clock"),
            (&key, "iat", json!(9000 - 3600), "clock"),
            (&key, "exp", json!(8000), "expired"),
        ] {
            // One object serves as header and as claims.
            let mut both =
                json!({ "alg": "ES256", "iss": "i", "aud": "c", "nonce": "n", "sub": "s", "iat": 9000, "exp": 9600 });
            both[field] = value;
            let signed = format!("{0}.{0}", text(both.to_string().as_bytes()));
            let token = format!("{signed}.{}", text(signer.sign(&random, signed.as_bytes()).unwrap().as_ref()));
            let said = verify(&token, &keys, &Expected { issuer: "i", client: "c", nonce: "n", now: [9000; 2] });
            assert!(said.map_or_else(|error| error.to_string(), |_| "good".into()).contains(verdict), "{both}");
        }
    }
}
