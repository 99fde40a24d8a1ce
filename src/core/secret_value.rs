//! The plain value of a secret. It has no `Display`, its `Debug` shows nothing, and it is wiped on drop. Pure.

use std::fmt;

use zeroize::Zeroizing;

/// The size limit of a value in bytes: the maximum length of an environment variable (execve(2)), and enough for a Java
/// keystore.
pub const VALUE_LEN_MAX: usize = 128 << 10;

/// The value of a secret.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SecretValue(Zeroizing<Vec<u8>>);

impl SecretValue {
    /// Takes ownership of the bytes. Other copies of them are not wiped.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// The plain bytes. Callers wipe their copies.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for SecretValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretValue")
    }
}

impl<C> minicbor::Encode<C> for SecretValue {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.bytes(&self.0)?.ok()
    }
}

impl<'b, C> minicbor::Decode<'b, C> for SecretValue {
    fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        Ok(Self::new(d.bytes()?.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_crosses_and_does_not_show() {
        let value = SecretValue::new(b"hunter2".to_vec());
        let back: SecretValue = minicbor::decode(&minicbor::to_vec(&value).unwrap()).unwrap();
        assert_eq!(back.expose(), b"hunter2");
        assert_eq!(format!("{:?}", (&value, Some(&back))), "(SecretValue, Some(SecretValue))");
    }
}
