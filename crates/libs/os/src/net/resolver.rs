//! Host name resolution in a statically linked program. Such a program contains the C library's
//! code for `/etc/hosts` and for DNS. But `/etc/nsswitch.conf` may list other modules, which it
//! cannot use because they need the machine's own C library.

/// Makes the C library resolve host names only through `/etc/hosts` and DNS, whatever
/// `/etc/nsswitch.conf` says. Call this before the first thread starts.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[expect(unsafe_code, reason = "no crate has this function of nss.h")]
pub fn use_built_in_resolver() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    // SAFETY: the call only reads the two strings. It fails only for an unknown database, and
    // `hosts` always exists.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

/// Does nothing in this build. The function is needed only in a build that links glibc statically,
/// which cannot load the machine's own modules for resolving host names. There, it restricts
/// lookups to `/etc/hosts` and DNS.
#[cfg(not(all(target_env = "gnu", target_feature = "crt-static")))]
pub fn use_built_in_resolver() {}
