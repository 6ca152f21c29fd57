//! Validation of one given certification path (RFC 5280 §6.1) by AWS-LC: signatures, basic
//! constraints, name constraints of every form, policies, and unknown critical extensions.
//!
//! The library's safe interface has no X.509, so this module calls C. The unsafe code is confined
//! to this file. Time, algorithms, purposes and revocation are checked by the caller.

#![allow(unsafe_code)]

use super::{Certificate, CertificateError};
use aws_lc_sys as lc;
use std::{
    ffi::CStr,
    ptr::{self, NonNull},
};
use x509_cert::der::Decode;

/// An object of the library, with the function that frees it.
struct Owned<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    /// # Safety
    /// `object` is null, or owned by the caller and freed by `free`.
    unsafe fn new(object: *mut T, free: unsafe extern "C" fn(*mut T)) -> Option<Self> {
        NonNull::new(object).map(|object| Self(object, free))
    }

    fn get(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: guaranteed by the caller of `new`.
        unsafe { (self.1)(self.get()) }
    }
}

/// Validates a path from a peer's certificate to a trust anchor.
///
/// # Errors
/// If the path is invalid.
pub(super) fn validate(path: &[&Certificate]) -> Result<(), CertificateError> {
    let parsed: Option<Vec<_>> = path.iter().map(|c| parse(&c.der)).collect();
    let verdict = parsed.and_then(|parsed| verdict(&parsed));
    // SAFETY: only touches this thread's error queue.
    unsafe { lc::ERR_clear_error() };
    match verdict {
        Some((lc::X509_V_OK, _)) => path
            .iter()
            .skip(1)
            .try_for_each(|issuer| super::names::check_principals(path[0], issuer)),
        Some((code, depth)) => Err(error(code, path.get(depth).copied())),
        None => Err(super::malformed("the path cannot be read")),
    }
}

#[cfg(test)]
thread_local! {
    /// The certificates that this thread has given the library's parser.
    pub(super) static PARSED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn parse(der: &[u8]) -> Option<Owned<lc::X509>> {
    #[cfg(test)]
    PARSED.set(PARSED.get() + 1);
    let mut bytes = der.as_ptr();
    let len = der.len().try_into().ok()?;
    // SAFETY: the input is valid for its length, and the result is ours.
    unsafe {
        Owned::new(
            lc::d2i_X509(ptr::null_mut(), &mut bytes, len),
            lc::X509_free,
        )
    }
}

/// The library's verdict, and the position of the certificate that it is about.
fn verdict(path: &[Owned<lc::X509>]) -> Option<(i32, usize)> {
    let [leaf, between @ .., anchor] = path else {
        return None;
    };
    let flags = lc::X509_V_FLAG_PARTIAL_CHAIN
        | lc::X509_V_FLAG_POLICY_CHECK
        | lc::X509_V_FLAG_NO_CHECK_TIME;
    // The common name is never taken for a host name.
    let names = lc::X509_CHECK_FLAG_NEVER_CHECK_SUBJECT;
    // SAFETY: the store counts its reference to the anchor. The stack and the context only borrow,
    // and are dropped before what they borrow. The policy is a static object.
    unsafe {
        let store = Owned::new(lc::X509_STORE_new(), lc::X509_STORE_free)?;
        let stack = Owned::new(lc::OPENSSL_sk_new_null(), lc::OPENSSL_sk_free)?;
        let context = Owned::new(lc::X509_STORE_CTX_new(), lc::X509_STORE_CTX_free)?;
        let push = |c: &Owned<lc::X509>| lc::OPENSSL_sk_push(stack.get(), c.get().cast()) != 0;
        let context = context.get();
        let untrusted = stack.get().cast();
        (between.iter().all(push)
            && lc::X509_STORE_add_cert(store.get(), anchor.get()) == 1
            && lc::X509_STORE_CTX_init(context, store.get(), leaf.get(), untrusted) == 1)
            .then_some(())?;
        let parameters = lc::X509_STORE_CTX_get0_param(context);
        lc::X509_VERIFY_PARAM_set_hostflags(parameters, names.try_into().ok()?);
        let any_policy = lc::OBJ_nid2obj(lc::NID_any_policy);
        (lc::X509_VERIFY_PARAM_set_flags(parameters, flags.try_into().ok()?) == 1
            && lc::X509_VERIFY_PARAM_add0_policy(parameters, any_policy) == 1)
            .then_some(())?;
        if lc::X509_verify_cert(context) != 1 {
            let code = lc::X509_STORE_CTX_get_error(context);
            let depth = lc::X509_STORE_CTX_get_error_depth(context);
            return (code != lc::X509_V_OK).then_some((code, depth.try_into().ok()?));
        }
        // The library chooses issuers itself. A verdict on another path says nothing about ours.
        let chain = lc::X509_STORE_CTX_get0_chain(context).cast();
        let used = (0..lc::OPENSSL_sk_num(chain)).map(|at| lc::OPENSSL_sk_value(chain, at));
        match used.eq(path.iter().map(|c| c.get().cast::<std::ffi::c_void>())) {
            true => Some((lc::X509_V_OK, 0)),
            false => Some((lc::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT, 0)),
        }
    }
}

fn error(code: i32, about: Option<&Certificate>) -> CertificateError {
    // SAFETY: the result is a static C string for any code.
    let text = unsafe { CStr::from_ptr(lc::X509_verify_cert_error_string(code.into())) };
    let text = text.to_string_lossy().into_owned();
    match code {
        lc::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
        | lc::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        | lc::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
        | lc::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN => CertificateError::UnknownIssuer,
        lc::X509_V_ERR_CERT_SIGNATURE_FAILURE => CertificateError::Signature,
        lc::X509_V_ERR_INVALID_CA | lc::X509_V_ERR_PATH_LENGTH_EXCEEDED => {
            CertificateError::Issuer(text)
        }
        lc::X509_V_ERR_PERMITTED_VIOLATION | lc::X509_V_ERR_EXCLUDED_VIOLATION => {
            CertificateError::NameConstraints
        }
        lc::X509_V_ERR_NO_EXPLICIT_POLICY => CertificateError::Policy,
        lc::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION => {
            let oid = about.and_then(unknown_critical_extension);
            CertificateError::CriticalExtension(oid.unwrap_or(text))
        }
        _ => CertificateError::Chain(text),
    }
}

/// The OID of the first critical extension that the library does not process.
fn unknown_critical_extension(certificate: &Certificate) -> Option<String> {
    const KNOWN: [&str; 10] = ["15", "17", "19", "30", "31", "32", "33", "36", "37", "54"];
    let parsed = x509_cert::Certificate::from_der(&certificate.der).ok()?;
    let critical = parsed.tbs_certificate().extensions()?.iter();
    let mut oids = critical
        .filter(|e| e.critical)
        .map(|e| e.extn_id.to_string());
    oids.find(|oid| {
        !oid.strip_prefix("2.5.29.")
            .is_some_and(|arc| KNOWN.contains(&arc))
    })
}
