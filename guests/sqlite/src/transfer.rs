//! Loads and saves database files of any size, in parts.
//!
//! A load fills a new file in the store, and its last command makes that file the database. A save reads the
//! database while commands copy each page before they first change it. Both belong to a lease of the client,
//! so the pages of an abandoned transfer are deleted.

use std::time::Duration;

use rusqlite::Connection;
use statehouse_guest::typed::Context;

use crate::catalog::{self, Catalog, DEFAULT_PAGE_BYTES, Image, Load, Save, Version};
use crate::changes::Event;
use crate::failure::{Failure, FailureKind};
use crate::{file, schema, session};

/// Each save adds to the writes of commands.
const SAVES_MAX: usize = 4;
/// The bytes that one `save-read` returns.
const PART_BYTES: u64 = 1 << 20;
/// Garbage is deleted in steps of this size, with pauses for other commands.
const SWEEP_BYTES: u32 = 8 << 20;
const SWEEP_PAUSE: Duration = Duration::from_millis(50);

const MAGIC: &[u8] = b"SQLite format 3\0";
const PAGE_BYTES_MIN: u64 = 512;
/// 1 TiB, which has fewer pages than SQLite's limit at every page size.
const FILE_BYTES_MAX: u64 = 1 << 40;

fn bad_file(message: impl Into<String>) -> Failure {
    Failure::new(FailureKind::BadFile, message)
}

fn bad_transfer(message: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Transfer, message)
}

fn unknown(kind: &str, lease: u64) -> Failure {
    bad_transfer(format!("no {kind} has the lease {lease}; it may have expired: begin the {kind} again"))
}

/// Reads the catalog for a new transfer, whose lease must exist and be unused.
fn catalog_for(ctx: &Context<Event>, lease: u64) -> Result<Catalog, Failure> {
    let mut catalog = Catalog::read();
    discard_ended(ctx, &mut catalog);
    if ctx.remaining(lease).is_none() {
        return Err(bad_transfer(format!("the machine has no lease {lease}: grant one for the transfer")));
    } else if catalog.leases().any(|used| used == lease) {
        return Err(bad_transfer(format!("the lease {lease} has a transfer already: grant another one")));
    }
    Ok(catalog)
}

pub fn begin_load(ctx: &Context<Event>, lease: u64, bytes: u64) -> Result<(), Failure> {
    if !(PAGE_BYTES_MIN..=FILE_BYTES_MAX).contains(&bytes) {
        return Err(bad_file(format!("the file has {bytes} bytes, but a database has 512 bytes to 1 TiB")));
    }
    let mut catalog = catalog_for(ctx, lease)?;
    if let Some(Load { lease, .. }) = catalog.load {
        let message = format!("another load is in progress: wait for it, or revoke its lease {lease}");
        return Err(bad_transfer(message));
    }
    let received = Image { file: catalog.add_file(), page_bytes: DEFAULT_PAGE_BYTES, pages: 0 };
    catalog.load = Some(Load { lease, bytes, received });
    session::store_catalog(&catalog);
    Ok(())
}

pub fn write(lease: u64, offset: u64, mut data: Vec<u8>) -> Result<(), Failure> {
    let mut catalog = Catalog::read();
    let load =
        catalog.load.as_mut().filter(|load| load.lease == lease).ok_or_else(|| unknown("load", lease))?;
    let (expected, length) = (load.received.bytes(), data.len() as u64);
    if offset != expected {
        return Err(bad_transfer(format!(
            "the part has the offset {offset}, but the next one is {expected}"
        )));
    } else if offset + length > load.bytes {
        return Err(bad_transfer(format!("the part ends after the {} bytes of the file", load.bytes)));
    } else if offset == 0 {
        load.received.page_bytes = adopt_header(&mut data, load.bytes)?;
    }
    let page_bytes = load.received.page_bytes as usize;
    if !data.len().is_multiple_of(page_bytes) {
        let message = format!("the part has {length} bytes: send whole pages of {page_bytes} bytes");
        return Err(bad_transfer(message));
    }
    for page in data.chunks(page_bytes) {
        catalog::write_page(load.received.file, load.received.pages, page);
        load.received.pages += 1;
    }
    session::store_catalog(&catalog);
    Ok(())
}

/// Checks a file's header against its size, and converts it to the stored form. Returns the page size.
fn adopt_header(data: &mut [u8], file_bytes: u64) -> Result<u32, Failure> {
    if data.len() < PAGE_BYTES_MIN as usize {
        return Err(bad_transfer(format!("the part has {} bytes: send whole pages", data.len())));
    } else if !data.starts_with(MAGIC) {
        return Err(bad_file("the file is no SQLite database, or is encrypted: it lacks SQLite's header"));
    }
    let number = |at: usize| u32::from_be_bytes([data[at], data[at + 1], data[at + 2], data[at + 3]]);
    let page_bytes = match number(16) >> 16 {
        1 => 65_536,
        bytes if bytes >= 512 && bytes.is_power_of_two() => bytes,
        bytes => return Err(bad_file(format!("the file is damaged: its page size is {bytes}"))),
    };
    let present = file_bytes.div_ceil(page_bytes.into()) as u32;
    // Versions before 3.7 did not maintain the page count.
    let pages = if number(24) == number(92) && number(28) > 0 { number(28) } else { present };
    let needed = u64::from(pages.max(present)) * u64::from(page_bytes);
    if file_bytes < needed {
        return Err(bad_file(format!("the file is truncated: it has {file_bytes} of {needed} bytes")));
    }
    // A file in WAL mode differs only in these two bytes.
    data[18..20].iter_mut().filter(|format| **format == 2).for_each(|format| *format = 1);
    if data[18..20] != [1, 1] {
        return Err(bad_file("the file is damaged, or has the format of a later SQLite"));
    }
    data[28..32].copy_from_slice(&pages.to_be_bytes());
    file::set_counter(data, 0);
    Ok(page_bytes)
}

/// Replaces the database, if `accept` agrees to the problems of the file's schema.
pub fn finish_load<T>(
    ctx: &Context<Event>,
    lease: u64,
    skip_check: bool,
    accept: fn(Vec<String>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (mut catalog, version) = (Catalog::read(), Version::read());
    let load =
        catalog.load.take().filter(|load| load.lease == lease).ok_or_else(|| unknown("load", lease))?;
    let Load { bytes, received, .. } = load;
    if received.bytes() != bytes {
        return Err(bad_transfer(format!("only {} of {bytes} bytes have arrived", received.bytes())));
    }
    catalog.garbage.push(catalog.image(version));
    (catalog.file, catalog.page_bytes) = (received.file, received.page_bytes);
    sweep(ctx, &mut catalog);
    let version = Version { pages: received.pages, ..version };
    let check = |connection: &Connection| {
        let answer = accept(schema::find_problems(connection)?)?;
        if !skip_check {
            check_integrity(connection)?;
        }
        Ok(answer)
    };
    let answer =
        session::reconfigure(ctx, &catalog, version, check).map_err(|failure| match failure.kind {
            FailureKind::Sql => bad_file(format!("the database cannot be used: {}", failure.message)),
            _ => failure,
        })?;
    if !catalog.events.is_empty() {
        ctx.emit(Event::Loaded);
    }
    Ok(answer)
}

pub fn refuse_problems(problems: Vec<String>) -> Result<(), Failure> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(bad_file(format!(
        "the database needs features that this SQLite lacks. Change its schema, or load it as it is with \
         --force (the command `load-force`): {}",
        problems.join("; ")
    )))
}

fn check_integrity(connection: &Connection) -> Result<(), Failure> {
    let report: String = connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0))?;
    if report == "ok" { Ok(()) } else { Err(bad_file(format!("the file is damaged: {report}"))) }
}

pub fn begin_save(ctx: &Context<Event>, lease: u64) -> Result<u64, Failure> {
    let mut catalog = catalog_for(ctx, lease)?;
    if catalog.saves.len() == SAVES_MAX {
        let leases: Vec<u64> = catalog.saves.iter().map(|save| save.lease).collect();
        let message =
            format!("{SAVES_MAX} saves are in progress: wait, or revoke one of the leases {leases:?}");
        return Err(bad_transfer(message));
    }
    let save = Save { lease, base: catalog.image(Version::read()), originals: catalog.add_file() };
    catalog.saves.push(save);
    session::store_catalog(&catalog);
    Ok(save.base.bytes())
}

pub fn read(lease: u64, offset: u64) -> Result<Vec<u8>, Failure> {
    let save = Catalog::read().saves.into_iter().find(|save| save.lease == lease);
    let Save { base, originals, .. } = save.ok_or_else(|| unknown("save", lease))?;
    let page_bytes = u64::from(base.page_bytes);
    if !offset.is_multiple_of(page_bytes) || offset > base.bytes() {
        let message = format!("the offset {offset} is no multiple of {page_bytes} up to {}", base.bytes());
        return Err(bad_transfer(message));
    }
    let mut part = vec![0; PART_BYTES.min(base.bytes() - offset) as usize];
    for (into, page) in part.chunks_mut(page_bytes as usize).zip((offset / page_bytes) as u32..) {
        let content = catalog::read_page(originals, page).or_else(|| catalog::read_page(base.file, page));
        let content = content.unwrap_or_default();
        into[..content.len()].copy_from_slice(&content);
    }
    Ok(part)
}

/// Handles the end of any lease: that of a transfer, a timer of [`sweep`], or a client's own.
pub fn clean_up(ctx: &Context<Event>) {
    let mut catalog = Catalog::read();
    let has_discarded = discard_ended(ctx, &mut catalog);
    if sweep(ctx, &mut catalog) || has_discarded {
        session::store_catalog(&catalog);
    }
}

/// Turns the transfers whose leases have ended into garbage. Returns whether there were any.
fn discard_ended(ctx: &Context<Event>, catalog: &mut Catalog) -> bool {
    let (before, has_ended) = (catalog.garbage.len(), |lease| ctx.remaining(lease).is_none());
    catalog.garbage.extend(catalog.load.take_if(|load| has_ended(load.lease)).map(|load| load.received));
    let saves = catalog.saves.extract_if(.., |save| has_ended(save.lease));
    catalog.garbage.extend(saves.map(|save| Image { file: save.originals, ..save.base }));
    catalog.garbage.len() > before
}

/// Deletes some garbage that no save reads, and sets a timer for the rest. Returns whether there was any.
fn sweep(ctx: &Context<Event>, catalog: &mut Catalog) -> bool {
    let Catalog { garbage, saves, .. } = catalog;
    let is_unused = |image: &Image| saves.iter().all(|save| save.base.file != image.file);
    let Some(position) = garbage.iter().position(is_unused) else { return false };
    let image = &mut garbage[position];
    let kept = image.pages.saturating_sub(SWEEP_BYTES / image.page_bytes);
    catalog::delete_pages(image.file, kept..image.pages);
    image.pages = kept;
    if kept == 0 {
        garbage.remove(position);
    }
    if garbage.iter().any(is_unused) {
        // If the machine has too many leases for a timer, the end of any of them continues the work.
        let _ = ctx.grant(SWEEP_PAUSE);
    }
    true
}
