//! Opens the PKCS #12 files (RFC 7292) that AWS-LC refuses although their passphrase is right.
//!
//! NSS, and so Libreswan's `pk12util`, leaves out the NULL parameter of PBKDF2's hash, which
//! AWS-LC demands. It also writes BER, which the other libraries for PKCS #12 do not read.

use super::{PrivateKeyError, encrypted::Contents};
use pkcs8::{EncryptedPrivateKeyInfoRef, der::Decode, pkcs5::EncryptionScheme};
use yasna::{ASN1Error, ASN1Result, BERReader, Tag, parse_ber};
use zeroize::Zeroizing;

const DATA: &[u64] = &[1, 2, 840, 113_549, 1, 7, 1];
const ENCRYPTED_DATA: &[u64] = &[1, 2, 840, 113_549, 1, 7, 6];
const KEY_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 1];
const SHROUDED_KEY_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 2];
const CERT_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 3];

/// A type, and the encoding of a value of it: the outline of a ContentInfo and of each bag.
type Typed = (Vec<u64>, Zeroizing<Vec<u8>>);

impl From<ASN1Error> for PrivateKeyError {
    fn from(_: ASN1Error) -> Self {
        Self::Unsupported
    }
}

/// Opens a file whose MAC has been verified, or that has none.
pub(super) fn open(file: &[u8], passphrase: &[u8]) -> Result<Contents, PrivateKeyError> {
    let (_, safes) = parse_ber(file, |pfx| {
        pfx.read_sequence(|fields| {
            fields.next().read_u8()?;
            let safes = typed(fields.next())?;
            fields.read_optional(|mac| mac.read_der())?;
            Ok(safes)
        })
    })?;
    let mut contents = Contents::default();
    for (kind, safe) in list(&octets(&safes)?)? {
        let bags = match &kind[..] {
            DATA => octets(&safe)?,
            ENCRYPTED_DATA => decrypt(&safe, passphrase)?,
            _ => return Err(PrivateKeyError::Unsupported),
        };
        for (kind, bag) in list(&bags)? {
            let key = match &kind[..] {
                KEY_BAG => bag,
                SHROUDED_KEY_BAG => {
                    let key = EncryptedPrivateKeyInfoRef::try_from(&bag[..]);
                    let key = key.map_err(|_| PrivateKeyError::Unsupported)?;
                    let key = key.decrypt(passphrase);
                    key.map_err(|_| PrivateKeyError::Decryption)?.to_bytes()
                }
                CERT_BAG => {
                    let (_, certificate) = parse_ber(&bag, typed)?;
                    contents.certificates.push(octets(&certificate)?.to_vec());
                    continue;
                }
                _ => continue,
            };
            if contents.key.replace(key).is_some() {
                return Err(PrivateKeyError::SeveralKeys);
            }
        }
    }
    Ok(contents)
}

fn typed(reader: BERReader<'_, '_>) -> ASN1Result<Typed> {
    reader.read_sequence(|fields| {
        let kind = fields.next().read_oid()?.components().clone();
        let value = fields
            .next()
            .read_tagged(Tag::context(0), |v| v.read_der())?;
        fields.read_optional(|attributes| attributes.read_der())?;
        Ok((kind, value.into()))
    })
}

fn list(ber: &[u8]) -> ASN1Result<Vec<Typed>> {
    parse_ber(ber, |all| all.collect_sequence_of(typed))
}

fn octets(ber: &[u8]) -> ASN1Result<Zeroizing<Vec<u8>>> {
    parse_ber(ber, |value| value.read_bytes()).map(Zeroizing::new)
}

/// Decrypts an EncryptedData (RFC 5652 §8).
fn decrypt(ber: &[u8], passphrase: &[u8]) -> Result<Zeroizing<Vec<u8>>, PrivateKeyError> {
    let (scheme, data) = parse_ber(ber, |value| {
        value.read_sequence(|fields| {
            fields.next().read_u8()?;
            fields.next().read_sequence(|fields| {
                fields.next().read_oid()?;
                let scheme = fields.next().read_der()?;
                let data = fields.next();
                let data = data.read_tagged_implicit(Tag::context(0), |d| d.read_bytes())?;
                Ok((scheme, data))
            })
        })
    })?;
    let scheme = EncryptionScheme::from_der(&scheme).map_err(|_| PrivateKeyError::Unsupported)?;
    let plain = scheme.decrypt(passphrase, &data);
    Ok(plain.map_err(|_| PrivateKeyError::Decryption)?.into())
}
