//! Translates the code addresses in a profile of this process into function names. It looks in the
//! program's ELF symbol table first, and then asks the dynamic loader about shared libraries.
//!
//! Debug information is not read, so an inlined function counts as part of its caller.
#![expect(unsafe_code, reason = "the dynamic loader has no safe interface")]

use std::collections::{BTreeSet, HashMap};
use std::ffi::CStr;
use std::fs::File;
use std::mem::MaybeUninit;
use std::ptr;

use elf::ElfStream;
use elf::abi::STT_FUNC;
use elf::endian::NativeEndian;

use crate::profile::Name;

/// Looks up the name of the function at each address. An address without a symbol is shown in
/// hexadecimal.
pub fn names(addresses: &BTreeSet<usize>) -> HashMap<usize, Name> {
    let mut names = in_program(addresses).unwrap_or_default();
    for &address in addresses {
        let library_name_or_hex =
            || in_library(address).unwrap_or_else(|| format!("{address:#x}").into());
        names.entry(address).or_insert_with(library_name_or_hex);
    }
    names
}

/// Looks up addresses in the program's own symbol table. Returns `None` if the program's file
/// cannot be read or was stripped.
fn in_program(addresses: &BTreeSet<usize>) -> Option<HashMap<usize, Name>> {
    // `/proc/self/exe` still opens the running version after an upgrade has replaced the file.
    let file = File::open("/proc/self/exe").ok()?;
    let mut program = ElfStream::<NativeEndian, _>::open_stream(file).ok()?;
    // SAFETY: the call takes and returns a number.
    let entry_point = unsafe { libc::getauxval(libc::AT_ENTRY) };
    // The program may be loaded at any address. The entry point in memory and the one in the file
    // differ by the same offset as every symbol does.
    let load_offset = entry_point.checked_sub(program.ehdr.e_entry)?;
    let Ok(Some((symbols, strings))) = program.symbol_table() else {
        return None;
    };
    let mut names = HashMap::new();
    for symbol in symbols
        .iter()
        .filter(|symbol| symbol.st_symtype() == STT_FUNC)
    {
        let start = usize::try_from(symbol.st_value.checked_add(load_offset)?).ok()?;
        let end = start.checked_add(usize::try_from(symbol.st_size).ok()?)?;
        let mut addresses_in_function = addresses.range(start..end).peekable();
        if addresses_in_function.peek().is_some() {
            let name_offset = usize::try_from(symbol.st_name).ok()?;
            let name = demangle(strings.get(name_offset).ok()?);
            names.extend(addresses_in_function.map(|address| (*address, name.clone())));
        }
    }
    Some(names)
}

/// Looks up an address in the shared libraries. Only the functions that they export are found.
fn in_library(address: usize) -> Option<Name> {
    let mut found = MaybeUninit::<libc::Dl_info>::zeroed();
    // SAFETY: the loader only compares the address, and zeros are a valid `Dl_info`.
    let symbol = unsafe {
        libc::dladdr(ptr::without_provenance(address), found.as_mut_ptr());
        found.assume_init().dli_sname
    };
    if symbol.is_null() {
        return None;
    }
    // SAFETY: a symbol's name lives as long as its library, and this program unloads no library.
    let symbol = unsafe { CStr::from_ptr(symbol) };
    Some(demangle(&symbol.to_string_lossy()))
}

/// Returns the Rust name of a symbol. The format `{:#}` leaves out the hash at its end.
fn demangle(symbol: &str) -> Name {
    format!("{:#}", rustc_demangle::demangle(symbol)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_of_the_program_and_of_libraries_have_names() {
        let own = (in_library as *const ()).addr() + 1;
        let of_libc = (libc::getauxval as *const ()).addr() + 1;
        let names = names(&BTreeSet::from([own, of_libc, 1]));
        assert_eq!(
            &*names[&own],
            "tribune_os::profile::linux::symbols::in_library"
        );
        assert!(names[&of_libc].ends_with("getauxval"), "{names:?}");
        assert_eq!(&*names[&1], "0x1");
    }
}
