//! Receives a message that arrives in order, if its sequence instance is open. Usually one claim is
//! all that is written.
//!
//! This is the one place that repeats rules of `sql/ordering/dispatch.sql`. `inbox_receive()` decides in all
//! other cases.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::CStr;
use std::ptr;
use std::rc::Rc;

use pgrx::datum::clock_timestamp;
use pgrx::fcinfo::pg_getarg;
use pgrx::pg_sys::BuiltinOid::{BOOLOID, BYTEAOID, INT8OID, INTERVALOID, JSONBOID, TEXTOID};
use pgrx::prelude::*;

use crate::claims::{resolve_failures, simple_key};
use crate::insert::Table;
use crate::lookups::{Processed, Stored, may_be_complete, sequenced_claims, stores};
use crate::probe::{Index, Key, Row};
use crate::ring::Ring;
use crate::spi::{Db, Statement, relation_changes, value};
use crate::statistics::{self, Counter, Kind, Wait};

static CREATE_INSTANCE: Statement = Statement::new(
    "INSERT INTO {s}sequence_instance (name, context_id, retain_until, next_position) \
     VALUES ($1, $2, CASE WHEN $5 THEN 'infinity' \
         ELSE pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) $3 END, $4) \
     ON CONFLICT DO NOTHING \
     RETURNING id",
    &[TEXTOID, TEXTOID, INTERVALOID, INT8OID, BOOLOID],
);
/// Locks an instance, as `_inbox_lock_instance()` does, if nobody has changed it in the meantime.
/// With position ordering, this also moves it to its next position. Without, the position stays NULL.
static LOCK_INSTANCE: Statement = Statement::new(
    "UPDATE {s}sequence_instance i SET next_position = i.next_position OPERATOR(pg_catalog.+) 1 \
     WHERE i.id OPERATOR(pg_catalog.=) $1 AND i.state OPERATOR(pg_catalog.=) 'OPEN' \
         AND (i.next_position OPERATOR(pg_catalog.=) $2 OR i.next_position IS NULL AND $2 IS NULL) \
         AND i.processed_ahead OPERATOR(pg_catalog.=) '{}'",
    &[INT8OID, INT8OID],
);
/// Moves an instance back to its last position, because the message was not claimed.
static STEP_BACK: Statement = Statement::new(
    "UPDATE {s}sequence_instance i SET next_position = i.next_position OPERATOR(pg_catalog.-) 1 \
     WHERE i.id OPERATOR(pg_catalog.=) $1",
    &[INT8OID],
);
static CLAIM: Statement = Statement::new(
    "INSERT INTO {s}sequential_inbox_idempotence \
         (message_type, idempotence_id, sequence_instance_id, processed_at) \
     VALUES ($1, $2, $3, pg_catalog.clock_timestamp()) \
     ON CONFLICT DO NOTHING",
    &[TEXTOID, TEXTOID, INT8OID],
);
const CLAIM_INDEXES: [&CStr; 2] = [
    c"sequential_inbox_idempotence_pkey",
    c"sequential_inbox_idempotence_sequence_instance_id",
];
static RELEASE_SUCCESSORS: Statement =
    Statement::new("SELECT {s}_inbox_message_has_passed($1)", &[INT8OID]);
/// The same for the script of 0.3.0.
static RELEASE_SUCCESSORS_3: Statement = Statement::new(
    "SELECT {s}_inbox_release_successors(i) FROM {s}sequence_instance i WHERE i.id = $1",
    &[INT8OID],
);

/// What is declared for a message type.
struct Declaration {
    sequence: String,
    predecessors: Vec<String>,
    required_types: Vec<String>,
    ordering: String,
    retention: Interval,
    recording_until: Option<TimestampWithTimeZone>,
}

/// A declaration that this session has read, and the page with its row in `sequence_type`. Each new declaration of the sequence changes
/// this row, and so the position of the last change in the write-ahead log, the LSN of the page.
#[derive(Clone)]
struct Known {
    declaration: Rc<Declaration>,
    page: pg_sys::BlockNumber,
    lsn: pg_sys::XLogRecPtr,
    relation_changes: u64,
}

thread_local! {
    /// By schema and message type.
    static KNOWN: RefCell<HashMap<(pg_sys::Oid, String), Known>> = RefCell::default();
}

impl Declaration {
    /// Returns `None` if there is no declaration, or while the sequence is recorded: then SQL
    /// decides. The caller has locked `sequence_instance`, so nobody changes the declaration.
    fn of(db: &Db, message_type: &str) -> Option<Rc<Self>> {
        let key = (db.schema(), message_type.to_owned());
        let known = KNOWN.with_borrow(|known| known.get(&key).cloned());
        let known = known.filter(|known| {
            let lsn = Self::lsn(db, |changes| {
                (changes == known.relation_changes).then_some(known.page)
            });
            lsn == Some(known.lsn)
        });
        let declaration = match known {
            Some(known) => known.declaration,
            None => {
                let (declaration, page) = Self::read(db, message_type)?;
                let declaration = Rc::new(declaration);
                let relation_changes = relation_changes();
                // Without a page, the row can still be rolled back. Without an LSN, changes are not logged.
                if let Some(page) = page
                    && let Some(lsn) = Self::lsn(db, |_| Some(page)).filter(|lsn| *lsn != 0)
                {
                    let known = Known {
                        declaration: declaration.clone(),
                        page,
                        lsn,
                        relation_changes,
                    };
                    KNOWN.with_borrow_mut(|all| all.insert(key, known));
                }
                declaration
            }
        };
        let is_recorded = declaration
            .recording_until
            .is_some_and(|end| end > clock_timestamp());
        (!is_recorded).then_some(declaration)
    }

    /// Returns the LSN of a page of `sequence_type`. The page is chosen after the table was opened, when [`relation_changes`] is up to date.
    fn lsn(
        db: &Db,
        page: impl FnOnce(u64) -> Option<pg_sys::BlockNumber>,
    ) -> Option<pg_sys::XLogRecPtr> {
        const LOCK: pg_sys::LOCKMODE = pg_sys::AccessShareLock as pg_sys::LOCKMODE;
        // SAFETY: a table keeps its pages while it is locked, unless `relation_changes` says otherwise.
        unsafe {
            let table = pg_sys::table_open(db.relation(c"sequence_type"), LOCK);
            let lsn = page(relation_changes()).map(|page| {
                let buffer = pg_sys::ReadBuffer(table, page);
                let lsn = pg_sys::BufferGetLSNAtomic(buffer);
                pg_sys::ReleaseBuffer(buffer);
                lsn
            });
            pg_sys::table_close(table, LOCK);
            lsn
        }
    }

    /// Reads a declaration, and the page of its row if this is committed.
    fn read(db: &Db, message_type: &str) -> Option<(Self, Option<pg_sys::BlockNumber>)> {
        let types = Index::open(db, c"sequence_message_type", c"sequence_message_type_pkey");
        let (sequence, predecessors): (String, Vec<String>) = types
            .read([Key::Text(message_type)], |row| {
                Some((row.get(c"sequence_name")?, row.get(c"predecessors")?))
            })?;
        let sequences = Index::open(db, c"sequence_type", c"sequence_type_pkey");
        sequences.read([Key::Text(&sequence)], |row| {
            let declaration = Self {
                sequence: sequence.clone(),
                predecessors: predecessors.clone(),
                required_types: row.get(c"required_types")?,
                ordering: row.get(c"ordering")?,
                retention: row.get(c"retention")?,
                recording_until: row.get(c"recording_until"),
            };
            Some((declaration, row.committed_page()))
        })
    }
}

/// Opens the index that finds the instance of a context.
fn contexts(db: &Db) -> Index {
    Index::open(
        db,
        c"sequence_instance",
        c"sequence_instance_name_context_id_key",
    )
}

/// Returns the name of a message type in the ring, as `_inbox_ring_name()` does.
fn ring_name(message_type: &str) -> String {
    format!("\u{1}{message_type}")
}

/// Arrival ordering: claims the message if nothing of its context is in line.
fn receive_by_arrival(
    db: &Db,
    sequence: &str,
    message_type: &str,
    id: &str,
    context: &str,
) -> Option<()> {
    let (contexts, stored) = (contexts(db), Stored::open(db));
    let must_wait = || {
        let context = [Key::Text(sequence), Key::Text(context)];
        let is_open = |row: &Row| (row.get::<String>(c"state")? == "OPEN").then_some(());
        contexts.read(context, is_open).is_some() || stored.contains(message_type, id)
    };
    if must_wait() {
        return None;
    }
    let name = ring_name(message_type);
    let ring = Ring::enter(db);
    // A failure may have been recorded since. SQL locks the context then, before it claims the message. So this transaction must not
    // have the claim any more: whoever has locked the context may wait for it.
    let is_claimed =
        !ring.is_sealed(&name, id) && ring.insert_new(&name, &[id], || !must_wait()) == 1;
    is_claimed.then_some(())
}

/// Locks the instance of the context, or creates it, and claims the message if it is next. Returns
/// the instance.
fn receive(
    db: &Db,
    declared: &Declaration,
    knows_streams: bool,
    message_type: &str,
    id: &str,
    context: &str,
    position: Option<i64>,
) -> Option<i64> {
    let is_by_position = declared.ordering == "position";
    let has_claims_in_ring = knows_streams && is_by_position && declared.required_types.is_empty();
    let processed = Processed::open(db);
    let is_next = |instance| {
        if is_by_position {
            // A stored message may have the position.
            !stores(db, instance, None)
        } else {
            let mut predecessors = declared.predecessors.iter();
            predecessors.all(|name| processed.contains(instance, name))
        }
    };

    let key = [Key::Text(&declared.sequence), Key::Text(context)];
    let instance = contexts(db).read(key, |row| {
        Some((row.get::<i64>(c"id")?, row.get(c"next_position")))
    });
    let (instance, next_position) = match instance {
        Some((instance, next_position)) => (Some(instance), next_position),
        None => (None, is_by_position.then_some(1)),
    };
    if is_by_position && position != next_position {
        return None;
    }
    let instance = match instance {
        Some(instance) => {
            let lock = [value(instance), value(next_position)];
            if !is_next(instance) || db.execute(&LOCK_INSTANCE, &lock).len() == 0 {
                return None;
            }
            instance
        }
        None if declared.predecessors.is_empty() => {
            let values = [
                value(declared.sequence.as_str()),
                value(context),
                value(declared.retention),
                value(next_position.map(|position| position + 1)),
                value(has_claims_in_ring),
            ];
            db.execute(&CREATE_INSTANCE, &values).get(0, 0)?
        }
        None => return None,
    };

    let claim = || {
        if has_claims_in_ring {
            let (ring, name) = (Ring::enter(db), ring_name(message_type));
            return !ring.is_sealed(&name, id)
                && (ring.insert_new(&name, &[id], || true) == 1 || ring.insert(&name, id));
        }
        if is_by_position && knows_streams && Ring::enter(db).contains(&ring_name(message_type), id)
        {
            return false; // it was a stream before
        }
        // The foreign key needs no check, because this transaction has locked the instance.
        let claims = Table::open(db, c"sequential_inbox_idempotence", &CLAIM_INDEXES, 1);
        let now = value(clock_timestamp());
        claims.is_some_and(|claims| {
            claims.insert([message_type, id], &[value(instance), now, now], || true)
        }) || db
            .execute(&CLAIM, &[value(message_type), value(id), value(instance)])
            .len()
            == 1
    };
    if !is_next(instance) || !claim() {
        db.execute(&STEP_BACK, &[value(instance)]);
        return None;
    }
    resolve_failures(db, message_type, [id], Some(instance));
    let has_successors = if is_by_position {
        let mut final_types = declared.required_types.iter();
        final_types.any(|name| name == message_type)
    } else {
        may_be_complete(db, &processed, instance, &declared.required_types)
    };
    if has_successors {
        let release = if knows_streams {
            &RELEASE_SUCCESSORS
        } else {
            &RELEASE_SUCCESSORS_3
        };
        db.execute(release, &[value(instance)]);
    }
    Some(instance)
}

/// Locks the table `sequence_instance`, so that the declaration cannot change until the transaction ends. Then receives the
/// message if it arrives in order, and returns its sequence instance, or 0 if it needs none.
fn receive_in_order(
    db: &Db,
    knows_streams: bool,
    message_type: Option<&str>,
    idempotence_id: Option<&str>,
    context: Option<&str>,
    position: Option<i64>,
) -> Option<i64> {
    // The declaration cannot change while this lock is held.
    let instances = db.relation(c"sequence_instance");
    // SAFETY: waiting for the lock obeys the timeouts of the caller.
    unsafe { pg_sys::LockRelationOid(instances, pg_sys::RowExclusiveLock as pg_sys::LOCKMODE) };

    let (message_type, idempotence_id) = simple_key(message_type, idempotence_id)?;
    let (_, context) = simple_key(Some(message_type), context)?;
    let claims = sequenced_claims(db);
    let key = [Key::Text(message_type), Key::Text(idempotence_id)];
    if claims.contains(key) {
        return None;
    }
    let _wait = Wait::begin_if(Kind::Sequence, message_type, || claims.is_in_flight(key));
    let declared = Declaration::of(db, message_type)?;
    let instance = if declared.ordering == "arrival" {
        receive_by_arrival(
            db,
            &declared.sequence,
            message_type,
            idempotence_id,
            context,
        )?;
        0
    } else {
        receive(
            db,
            &declared,
            knows_streams,
            message_type,
            idempotence_id,
            context,
            position,
        )?
    };
    statistics::count(Kind::Sequence, message_type, Counter::ReceivedProcess, 1);
    Some(instance)
}

/// `_inbox_receive_in_order(type, key, context, place)` of 0.3.0, which has the claims of all sequences with their
/// instances.
#[pg_extern(sql = false)]
fn inbox_receive_in_order_3(
    message_type: Option<&str>,
    idempotence_id: Option<&str>,
    context: Option<&str>,
    position: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> Option<i64> {
    let db = Db::connect(call);
    receive_in_order(&db, false, message_type, idempotence_id, context, position)
}

/// The number of arguments of `inbox_receive`.
const ARGUMENTS: usize = 8;

/// `inbox_receive(message_type, idempotence_id, context_id, payload, message_key, headers, position, wait)`
#[unsafe(no_mangle)]
#[pg_guard]
pub extern "C-unwind" fn inbox_receive_4_wrapper(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: the function has these arguments.
    let (message_type, idempotence_id, context, position, wait) = unsafe {
        (
            pg_getarg::<&str>(call, 0),
            pg_getarg::<&str>(call, 1),
            pg_getarg::<&str>(call, 2),
            pg_getarg::<i64>(call, 6),
            pg_getarg::<bool>(call, 7),
        )
    };
    let received = (wait == Some(true))
        .then(|| {
            let db = Db::connect(call);
            let instance =
                receive_in_order(&db, true, message_type, idempotence_id, context, position)?;
            let released = instance != 0 && stores(&db, instance, Some("READY"));
            Some((instance, released))
        })
        .flatten();
    match received {
        // SAFETY: Postgres passes a valid call, and the result has these columns.
        Some((instance, released)) => unsafe {
            // In a FROM clause, Postgres has already looked the columns up.
            let caller = (*call).resultinfo.cast::<pg_sys::ReturnSetInfo>();
            let is_table = !caller.is_null() && (*caller).type_ == pg_sys::NodeTag::T_ReturnSetInfo;
            let mut columns = if is_table {
                (*caller).expectedDesc
            } else {
                ptr::null_mut()
            };
            if columns.is_null() {
                pg_sys::get_call_result_type(call, ptr::null_mut(), &mut columns);
            }
            let values = [
                value("process"),
                None,
                (instance != 0).then_some(instance).into_datum(),
                None,
                value(released),
            ];
            let mut datums = values.map(|value| value.unwrap_or(pg_sys::Datum::null()));
            let mut nulls = values.map(|value| value.is_none());
            let columns = pg_sys::BlessTupleDesc(columns);
            let row = pg_sys::heap_form_tuple(columns, datums.as_mut_ptr(), nulls.as_mut_ptr());
            pg_sys::HeapTupleHeaderGetDatum((*row).t_data)
        },
        // SAFETY: the other function has the same arguments and the same result.
        None => unsafe { call_sql(call) },
    }
}

/// Tells Postgres how to call the function.
#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_inbox_receive_4_wrapper() -> &'static pg_sys::Pg_finfo_record {
    static VERSION: pg_sys::Pg_finfo_record = pg_sys::Pg_finfo_record { api_version: 1 };
    &VERSION
}

/// Calls `_inbox_receive` with the arguments of this call. Looks it up once for each statement.
///
/// # Safety
/// The call is valid, and has the arguments of `inbox_receive`.
unsafe fn call_sql(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: the memory context of the function lives as long as the statement. The call has room for the arguments.
    unsafe {
        let outer = (*call).flinfo;
        if (*outer).fn_extra.is_null() {
            let types = [
                TEXTOID, TEXTOID, TEXTOID, BYTEAOID, BYTEAOID, JSONBOID, INT8OID, BOOLOID,
            ];
            let types = types.map(pg_sys::Oid::from);
            let function = pg_sys::GetSysCacheOid(
                pg_sys::SysCacheIdentifier::PROCNAMEARGSNSP as i32,
                pg_sys::Anum_pg_proc_oid as pg_sys::AttrNumber,
                c"_inbox_receive".as_ptr().into(),
                pg_sys::buildoidvector(types.as_ptr(), ARGUMENTS as i32).into(),
                pg_sys::get_func_namespace((*outer).fn_oid).into(),
                pg_sys::Datum::null(),
            );
            let inner =
                pg_sys::MemoryContextAllocZero((*outer).fn_mcxt, size_of::<pg_sys::FmgrInfo>());
            pg_sys::fmgr_info_cxt(function, inner.cast(), (*outer).fn_mcxt);
            (*outer).fn_extra = inner;
        }
        let size = size_of::<pg_sys::FunctionCallInfoBaseData>()
            + ARGUMENTS * size_of::<pg_sys::NullableDatum>();
        let inner: pg_sys::FunctionCallInfo = pg_sys::palloc0(size).cast();
        (*inner).flinfo = (*outer).fn_extra.cast();
        (*inner).fncollation = (*call).fncollation;
        (*inner).nargs = ARGUMENTS as i16;
        let arguments = (*inner).args.as_mut_ptr();
        ptr::copy_nonoverlapping((*call).args.as_ptr(), arguments, ARGUMENTS);
        match (*(*inner).flinfo).fn_addr {
            Some(function) => {
                let result = function(inner);
                (*call).isnull = (*inner).isnull;
                result
            }
            None => unreachable!("fmgr_info_cxt raises an error for an unknown function"),
        }
    }
}
