//! Reads which libraries an ELF file needs. Reads only the headers and the dynamic section, and the symbol table if no
//! library identifies the MPI. Safe for any content: reads stay in bounds or return nothing.

use object::elf::{self, FileHeader32, FileHeader64};
use object::read::elf::{Dyn, FileHeader, ProgramHeader, SectionHeader, Sym};
use object::{Endianness, FileKind, ReadRef};

/// Limit on the needed libraries examined per file.
const NEEDED_LIBRARIES_MAX: usize = 256;
/// The longest ELF string table that is read, in bytes.
const STRING_TABLE_BYTES_MAX: u64 = 64 << 20;
/// Limit on the dynamic section entries examined.
const DYNAMIC_ENTRIES_MAX: usize = 4096;

const SPAWN_SYMBOL: &[u8] = b"comm_spawn";

/// Dynamic linking information of a program or library.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ElfLinkInfo {
    /// Whether the file is 64-bit.
    pub is_64: bool,
    /// DT_NEEDED: the names of the needed libraries.
    pub needed: Vec<String>,
    /// DT_RPATH: directories searched first, but only if there is no DT_RUNPATH.
    pub rpath: Vec<String>,
    /// DT_RUNPATH: directories searched for the needed libraries.
    pub runpath: Vec<String>,
    /// Whether the file imports MPI_Comm_spawn, under its name in any language.
    pub imports_spawn: bool,
}

/// Reads the dynamic linking information; `None` if the data is not a readable ELF file.
pub(crate) fn read_link_info<'d, R: ReadRef<'d>>(data: R) -> Option<ElfLinkInfo> {
    match FileKind::parse(data).ok()? {
        FileKind::Elf32 => parse_dynamic_section::<FileHeader32<Endianness>, R>(data),
        FileKind::Elf64 => parse_dynamic_section::<FileHeader64<Endianness>, R>(data),
        _ => None,
    }
}

/// The names of what a 64-bit program imports and exports, separated by zero bytes.
pub(crate) fn dynamic_symbol_names(data: &[u8]) -> Option<&str> {
    let header = FileHeader64::<Endianness>::parse(data).ok()?;
    let endian = header.endian().ok()?;
    let sections = header.sections(endian, data).ok()?;
    let (_, strings) = sections.section_by_name(endian, b".dynstr")?;
    std::str::from_utf8(strings.data(endian, data).ok()?).ok()
}

/// Returns the first of the functions in `names` that the ELF file itself defines.
pub(crate) fn first_defined_function<'d, R: ReadRef<'d>>(
    data: R,
    names: &[&'static str],
) -> Option<&'static str> {
    match FileKind::parse(data).ok()? {
        FileKind::Elf32 => find_defined_symbol::<FileHeader32<Endianness>, R>(data, names),
        FileKind::Elf64 => find_defined_symbol::<FileHeader64<Endianness>, R>(data, names),
        _ => None,
    }
}

fn parse_dynamic_section<'d, E: FileHeader<Endian = Endianness>, R: ReadRef<'d>>(
    data: R,
) -> Option<ElfLinkInfo> {
    let header = E::parse(data).ok()?;
    let endian = header.endian().ok()?;
    let segments = header.program_headers(endian, data).ok()?;
    let mut facts = ElfLinkInfo { is_64: header.is_type_64(), ..ElfLinkInfo::default() };
    // A program without a dynamic section is linked statically.
    let Some(dynamic) = segments.iter().find_map(|segment| segment.dynamic(endian, data).ok().flatten())
    else {
        return Some(facts);
    };
    let entries = || {
        let some = dynamic.iter().take(DYNAMIC_ENTRIES_MAX).map(|entry| {
            let value: u64 = entry.d_val(endian).into();
            (entry.d_tag(endian), value)
        });
        some.take_while(|(tag, _)| *tag != elf::DT_NULL)
    };
    let value = |wanted: elf::DynamicTag| entries().find(|(tag, _)| *tag == wanted).map(|(_, value)| value);
    let (address, size) = (value(elf::DT_STRTAB)?, value(elf::DT_STRSZ)?.min(STRING_TABLE_BYTES_MAX));
    // Only the start of the string table need be in a segment: patchelf can leave one that reaches beyond it.
    let start =
        segments.iter().filter(|segment| segment.p_type(endian) == elf::PT_LOAD).find_map(|segment| {
            let (offset, bytes) = segment.file_range(endian);
            address
                .checked_sub(segment.p_vaddr(endian).into())
                .filter(|within| *within < bytes)?
                .checked_add(offset)
        })?;
    let strings = data.read_bytes_at(start, size.min(data.len().ok()?.checked_sub(start)?)).ok()?;
    facts.imports_spawn =
        strings.windows(SPAWN_SYMBOL.len()).any(|name| name.eq_ignore_ascii_case(SPAWN_SYMBOL));
    let text = |offset: u64| string_at(strings, offset);
    for (tag, offset) in entries() {
        match tag {
            elf::DT_NEEDED if facts.needed.len() < NEEDED_LIBRARIES_MAX => facts.needed.extend(text(offset)),
            elf::DT_RPATH => facts.rpath = text(offset).map(split_paths).unwrap_or_default(),
            elf::DT_RUNPATH => facts.runpath = text(offset).map(split_paths).unwrap_or_default(),
            _ => {}
        }
    }
    Some(facts)
}

fn string_at(strings: &[u8], offset: u64) -> Option<String> {
    let rest = strings.get(usize::try_from(offset).ok()?..)?;
    let len = rest.iter().take(4096).position(|byte| *byte == 0)?;
    String::from_utf8(rest[..len].to_vec()).ok()
}

fn split_paths(text: String) -> Vec<String> {
    text.split(':').filter(|path| !path.is_empty()).map(str::to_owned).collect()
}

fn find_defined_symbol<'d, E: FileHeader<Endian = Endianness>, R: ReadRef<'d>>(
    data: R,
    names: &[&'static str],
) -> Option<&'static str> {
    let header = E::parse(data).ok()?;
    let endian = header.endian().ok()?;
    let sections = header.sections(endian, data).ok()?;
    let table = sections.symbols(endian, data, elf::SHT_SYMTAB).ok()?;
    // Read at once: name by name, straight from the file, it would be two system calls a symbol.
    let strings = sections.section(table.string_section()).ok()?;
    let strings = match strings.sh_size(endian).into() {
        0..=STRING_TABLE_BYTES_MAX => strings.data(endian, data).ok()?,
        _ => return None,
    };
    table.iter().find_map(|symbol| {
        let is_defined = symbol.st_shndx(endian) != elf::SHN_UNDEF && symbol.st_type() == elf::STT_FUNC;
        if !is_defined {
            return None;
        }
        let rest = strings.get(symbol.st_name(endian) as usize..)?;
        let is_named = |name: &&str| rest.get(name.len()) == Some(&0) && rest.starts_with(name.as_bytes());
        names.iter().copied().find(is_named)
    })
}
