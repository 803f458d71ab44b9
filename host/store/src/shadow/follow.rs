//! The shadow's thread: backfills the shadow engine, applies the queued batches, and compares it with the primary.
//!
//! The backfill copies pages of the primary's current data between batches. It holds no long snapshot, which would keep
//! old versions on disk for hours. So a page may already include batches that are still queued. That is harmless,
//! because changes are idempotent. The engines are equal once the shadow has applied all batches that were queued
//! before the last page.
//!
//! A comparison takes a snapshot of the primary and the number of queued batches together, under the write lock. The
//! shadow applies exactly that many batches before its own snapshot. So replication lag never shows as a difference.

use super::{Next, Second, Shared, leave_mark};
use crate::compare::{self, Place, Side, page};
use crate::directory::{Home, Marker};
use crate::engine::{Engine, KEYS_END, wait_for};
use crate::error::OpenError;
use crate::files;
use crate::floor::Floor;
use crate::line::Line;
use crate::mutex::lock;
use crate::room::{Need, Room};
use crate::stack::Asked;
use bytes::Bytes;
use mks_logic::port::{Batch, Change, ShadowState, StoreError};
use std::any::Any;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Size of one page of the backfill or of a comparison, bytes.
const PAGE_BYTES: u64 = 1 << 20;

/// Runs the shadow until `store` is closed or the shadow fails.
pub(super) fn run(second: &Second, store: &dyn Engine, line: &Mutex<Line>, shared: &Shared) {
    let room = Room::new(second.directory.clone(), second.reserve_bytes);
    let follow = || Follower::open(second, (store, line), shared, &room)?.follow();
    // The engine on trial may panic, which must not affect the primary store.
    let followed = catch_unwind(AssertUnwindSafe(follow)).unwrap_or_else(|panic| Err(panicked(&*panic)));
    if let Err(reason) = followed {
        shared.end(ShadowState::Failed, &reason);
    }
    let mut queue = lock(&shared.queue);
    (queue.bytes, queue.batches) = Default::default();
    drop(queue);
    let has_ended = lock(&shared.stats).state.has_ended();
    // If the disk is short of space, free it for the primary store. Otherwise keep the shadow's files for debugging.
    if has_ended && room.is_short() {
        let live = Home { directory: &second.directory }.live();
        drop(
            fs::remove_dir_all(live)
                .inspect_err(|e| tracing::error!("the files of the shadow engine can't be removed: {e}")),
        );
    }
}

fn panicked(panic: &(dyn Any + Send)) -> String {
    let why = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    format!("it panicked: {}", why.unwrap_or("no reason given"))
}

/// Formats an error of the shadow. The usual message would advise actions that only apply to the primary store.
fn plain(e: StoreError) -> String {
    match e {
        StoreError::Full(why) => format!("the disk is full: {why}"),
        StoreError::Corrupt(why) => format!("it is damaged: {why}"),
        StoreError::Fatal(why) | StoreError::Io(why) => why,
    }
}

fn plain_open(e: OpenError) -> String {
    match e {
        OpenError::Corrupt { why, .. } => format!("it is damaged: {why}"),
        OpenError::Io { why, .. } => why,
        other => other.to_string(),
    }
}

fn of_store(e: &StoreError) -> String {
    format!("the store itself could not be read: {e}")
}

struct Follower<'a> {
    second: &'a Second,
    store: &'a dyn Engine,
    line: &'a Mutex<Line>,
    shared: &'a Shared,
    room: &'a Room,
    engine: Box<dyn Engine>,
    floor: Floor,
    /// Position of the backfill, or `None` if it is complete.
    filling: Option<Place>,
    /// Position of the next comparison.
    place: Place,
    /// When the next page is backfilled or compared.
    due: Instant,
    applied: u64,
}

impl<'a> Follower<'a> {
    fn open(
        second: &'a Second,
        (store, line): (&'a dyn Engine, &'a Mutex<Line>),
        shared: &'a Shared,
        room: &'a Room,
    ) -> Result<Self, String> {
        let home = Home { directory: &second.directory };
        let asked = Asked { options: &second.options.engine, adapters: &second.adapters };
        if !second.even {
            make_anew(&home, asked, store, (room, second.reserve_bytes))?;
        }
        let made = Marker::read(&home, &home.live()).map_err(plain_open)?;
        let (engine, floor) = home.start(&home.live(), &made, asked.options).map_err(plain_open)?;
        let (filling, state) = match second.even {
            true => (None, ShadowState::Following),
            false => (Some(Place::default()), ShadowState::Filling),
        };
        shared.reached(state);
        let (place, due) = (Place::default(), Instant::now());
        Ok(Self { second, store, line, shared, room, engine, floor, filling, place, due, applied: 0 })
    }

    fn follow(mut self) -> Result<(), String> {
        loop {
            match self.shared.next(self.due) {
                Next::Apply(batch, bytes) => self.apply(batch, bytes)?,
                Next::Due => {}
                Next::Close(beacon) => return self.close(beacon),
                Next::Ended => return Ok(()),
            }
            if self.filling.is_some() && self.shared.is_closing() {
                return Ok(());
            }
            if Instant::now() < self.due || self.shared.is_pressed() {
                continue;
            }
            let pause = match self.filling.take() {
                Some(place) => self.fill(place)?,
                None => self.compare()?,
            };
            let disk_bytes = self.engine.disk_bytes();
            self.shared.note(|stats| stats.disk_bytes = disk_bytes);
            self.due = Instant::now() + pause;
        }
    }

    fn apply(&mut self, batch: Batch, bytes: u64) -> Result<(), String> {
        let took = self.write(batch, bytes)?;
        self.applied += 1;
        self.shared.note(|stats| {
            stats.batches = self.applied;
            stats.write_ns += took.as_nanos() as u64;
        });
        Ok(())
    }

    fn write(&self, batch: Batch, bytes: u64) -> Result<Duration, String> {
        self.room.ask(bytes, Need::Data).map_err(plain)?;
        wait_for(&*self.engine).map_err(plain)?;
        let began = Instant::now();
        self.engine.write(batch).map_err(plain)?;
        Ok(began.elapsed())
    }

    /// Copies one page from the primary store to the shadow. Returns the pause before the next page.
    fn fill(&mut self, mut place: Place) -> Result<Duration, String> {
        let Some(table) = place.table() else {
            self.shared.reached(ShadowState::Following);
            tracing::info!("the shadow engine {} has all data of the store, and follows it", self.engine.name());
            return Ok(Duration::ZERO);
        };
        let copied = page(self.store, table, place.start(), PAGE_BYTES).map_err(|e| of_store(&e))?;
        let (bytes, entries) = (copied.bytes, copied.entries.len() as u64);
        let mut batch: Batch =
            copied.entries.into_iter().map(|(key, value)| Change::Put { table, key, value }).collect();
        if copied.last.is_none()
            && let Some(value) = self.store.get(table, KEYS_END).map_err(|e| of_store(&e))?
        {
            batch.push(Change::Put { table, key: Bytes::from_static(KEYS_END), value });
        }
        self.write(batch, bytes)?;
        self.shared.note(|stats| stats.filled += entries);
        place.go_behind(copied.last.as_deref());
        self.filling = Some(place);
        Ok(Duration::from_secs_f64(bytes as f64 / self.second.options.fill_bytes_per_second.max(1) as f64))
    }

    /// Compares a page, and returns how long to wait before the next one.
    fn compare(&mut self) -> Result<Duration, String> {
        let (view, offered) = {
            let _line = lock(self.line);
            (self.store.view(), lock(&self.shared.queue).offered)
        };
        while self.applied < offered {
            let Next::Apply(batch, bytes) = self.shared.next(Instant::now()) else { return Ok(Duration::ZERO) };
            self.apply(batch, bytes)?;
        }
        if self.place.table().is_none() {
            self.place = Place::default();
        }
        let compared = compare::compare(&*view, &*self.engine.view(), &mut self.place, PAGE_BYTES);
        self.shared.compared(compared.map_err(|(side, e)| match side {
            Side::Store => of_store(&e),
            Side::Shadow => plain(e),
        })?);
        Ok(self.second.options.compare_every)
    }

    /// Syncs the shadow and writes the mark, if the primary store closed cleanly and the backfill is complete.
    fn close(self, beacon: Option<u64>) -> Result<(), String> {
        let (Some(beacon), None) = (beacon, &self.filling) else { return Ok(()) };
        self.engine.sync().map_err(plain)?;
        self.floor.raise(beacon);
        drop(self.engine);
        // The mark vouches for all files of the shadow, so they must be durable first.
        let live = Home { directory: &self.second.directory }.live();
        files::sync_tree(&live).and_then(|()| leave_mark(&self.second.directory, beacon)).map_err(|e| e.to_string())
    }
}

/// Replaces any existing shadow store with an empty one. Fails if the disk has no space for a copy of the primary
/// store.
fn make_anew(
    home: &Home<'_>,
    asked: Asked<'_>,
    store: &dyn Engine,
    (room, reserve): (&Room, u64),
) -> Result<(), String> {
    let live = home.live();
    files::make_directories(home.directory).map_err(|e| e.to_string())?;
    if home.has(&live).map_err(plain_open)? {
        fs::remove_dir_all(&live).map_err(|e| e.to_string())?;
    }
    let (needed, free) = (store.disk_bytes(), room.free().map_err(plain)?);
    if free < needed.saturating_add(reserve) {
        return Err(format!(
            "the disk has no room for it: a copy of the store needs {needed} bytes and a reserve of {reserve} bytes, \
             and {free} bytes are free"
        ));
    }
    home.build(asked, |_| Ok(())).and_then(|()| home.rename(&home.building(), &live)).map_err(plain_open)
}
