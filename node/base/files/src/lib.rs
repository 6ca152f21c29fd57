//! The files of operators: one reader for each kind, and one way to write them.
//!
//! A reader takes a file in the forms that editors, shells and other programs save it in, or
//! refuses it with the cause and the line. It never returns a part of a file for the whole, and
//! no error has any of a file's contents.

mod credentials;
mod der_kind;
mod error;
pub mod pem;
mod secret;
mod text;
mod write;

pub use credentials::{certificate, certificates, crl, crls, private_key, public_key};
pub use der_kind::Kind;
pub use error::{ContentError, Fault};
pub use secret::{SecretLine, secret_line};
pub use text::{lossy_text, text};
pub use write::{Readers, create, create_directory, write, write_anew};
