//! The collation of an argument changes no result. PL/pgSQL passes it on to all text variables.

use std::io::{Write, stderr};

use crate::editions::{Edition, in_both_editions};

/// `loose` ignores case and punctuation, so it finds `m` equal to `M`, and `-` empty.
const LOOSE: &str = "CREATE COLLATION loose (provider = icu, locale = 'und-u-ka-shifted-ks-level1', deterministic = false)";

/// conda-forge's PostgreSQL 16 has no ICU. This one at least conflicts with `POSIX`.
const LOOSE_WITHOUT_ICU: &str = r#"CREATE COLLATION loose FROM "C""#;

const DOMAINS: &str = r#"
    CREATE DOMAIN usual AS text;
    CREATE DOMAIN usual_list AS text[];
    CREATE DOMAIN posix AS text COLLATE "POSIX";
    CREATE DOMAIN posix_list AS text[] COLLATE "POSIX";
    CREATE DOMAIN loose AS text COLLATE loose;
    CREATE DOMAIN loose_list AS text[] COLLATE loose"#;

/// One transaction on each line. `@` stands for a cast to one of the domains, so that of a record is `\x40`.
const CALLS: &str = r#"
    SELECT inbox_declare_sequence('line'@, ordering => 'arrival'@, on_failure => 'block'@)
    SELECT inbox_declare_sequence('LINE'@, ordering => 'position'@)
    SELECT inbox_declare_sequence('order'@, messages => '[{"type": "a"}, {"type": "A"}, {"type": "b"}]')
    SELECT inbox_declare_sequence('order'@, messages => '[{"type": "a"}, {"type": "A"}]')
    SELECT inbox_declare_sequence('wrong'@, ordering => 'ARRIVAL'@)
    SELECT inbox_declare_sequence('-'@, ordering => 'arrival'@), inbox_drop_sequence('-'@)
    SELECT inbox_take('p'@, id@, payload_text => 'x'@), inbox_done() FROM unnest('{m,M,m,-}'::text[]) AS id
    SELECT inbox_put('p'@, id@, payload_text => 'x'@) FROM unnest('{m,n,N,n}'::text[]) AS id
    SELECT inbox_put('line'@, id@, id@, 'x', 't'@) FROM unnest('{c,C,c}'::text[]) AS id
    SELECT inbox_take('line'@, 'c2'@, 'c'@, 'x', 't'@), inbox_done()
    SELECT inbox_take('line'@, 'c'@, 'c'@), inbox_done()
    SELECT inbox_put('order'@, 'm'@, 'c'@, 'x', type@) FROM unnest('{a,A,a}'::text[]) AS type
    SELECT inbox_declare_sequence('typed'@, ordering => 'arrival'@, messages => '[{"type": "u"}, {"type": "U"}]')
    SELECT inbox_put('typed'@, 'no context'@, NULL, 'x', 'u'@)
    SELECT inbox_put('typed'@, 'no context'@, NULL, 'x', 'U'@)
    SELECT inbox_put('typed'@, 'no context'@, c@, 'x', 'u'@, headers => '{"optional_context": "c"}') FROM unnest('{c,C}'::text[]) AS c
    SELECT inbox_put_batch('line'@, '{d,D,d}'@_list, '{d,D,d}'@_list, payload_texts => '{x,y,z}'@_list)
    SELECT inbox_take_batch('line'@, '{e,E,d}'@_list, '{e,E,d}'@_list, '{x,y,z}', '{t,T,t}'@_list), inbox_done()
    SELECT inbox_take_batch('p'@, '{f,F,f,m}'@_list, payloads => '{x,x,x,x}'), inbox_done()
    SELECT inbox_record_failure('line'@, 'g'@, 'g'@, 'x', 'failed'@, 't'@, backoff => '0', sqlstate => '23505'@)
    SELECT inbox_record_failure('p'@, 'g'@, payload_text => 'x'@, max_attempts => 1, sqlstate => '40-001'@)
    SELECT inbox_record_failure('order'@, 'g'@, 'g'@, 'x', type => 'b'@)
    SELECT inbox_postpone('line'@, 'G'@, 'G'@, 'x', '1 hour', 't'@)
    SELECT id, context, type FROM inbox_poll('line'@, contexts => '{C,g}'@_list)
    SELECT id, context, type FROM inbox_poll('order'@)
    SELECT inbox_pause('p'@), inbox_pause('P'@), inbox_pause('-'@), inbox_resume('P'@), inbox_resume('-'@)
    SELECT id FROM inbox_poll('p'@)
    SELECT inbox_resume('p'@)
    SELECT inbox_claim('q'@, id@), inbox_try_claim('Q'@, id@) FROM unnest('{m,M,m}'::text[]) AS id
    SELECT inbox_claim_batch('q'@, '{n,N,n,m}'@_list)
    SELECT inbox_annotate('q'@, 'm'@, '{"a": 1}'), inbox_release('q'@, 'M'@), inbox_release('q'@, '-'@)
    SELECT kind, state, attributes FROM unnest('{m,M,-}'::text[]) AS id, inbox_lookup('q'@, id@)
    SELECT inbox_sequence('order'@, 'h'@) = inbox_sequence('order'@, 'H'@)
    SELECT inbox_claim('a'@, 'h'@, i), inbox_try_claim('A'@, 'h'@, i) FROM inbox_sequence('order', 'h') AS i
    SELECT inbox_fail('a'@, 'h'@, inbox_sequence('order', 'h'), 'failed'@), inbox_fail('q'@, 'h'@, error => 'failed'@)
    SELECT inbox_fail('q'@, 'text'@, error => 'Failed'@, payload_text => '-'@)
    CALL inbox_retry_all('q'@, 'q'@, 'F%'@)
    SELECT inbox_fail_message(id, 'again'@) FROM inbox_dead_letters WHERE idempotence_id = 'h'
    SELECT (inbox_fail_attempt('line'@, 'i'@, 'i'@, 'x', 'failed'@)).result
    SELECT (inbox_fail_attempt('q'@, 'i'@, NULL, 'x', 'failed'@)).result
    SELECT r.decision FROM unnest('{j,J,j}'::text[]) AS id, inbox_receive('line'@, id@, 'i'@, 'x') AS r
    SELECT decision FROM inbox_receive('a'@, 'k'@, 'c'@, 'x', wait => false)
    SELECT decision FROM inbox_receive_batch('{a,A,a}'@_list, '{l,l,l}'@_list, '{l,L,l}'@_list)
    SELECT idempotence_id FROM inbox_next(consumers => '{P}'@_list)
    SELECT idempotence_id FROM inbox_next(inbox_sequence('line', 'c'), '{LINE}'@_list)
    SELECT idempotence_id FROM inbox_next(consumers => '{p}'@_list)
    SELECT inbox_skip(id, 'a test'@, true, 'me'@) FROM inbox_dead_letters WHERE idempotence_id = 'h'
    SELECT name, idempotence_id, skipped_by, skip_reason FROM inbox_skipped_messages ORDER BY id
    SELECT inbox_declare_sequence('twin'@, ordering => 'arrival'@, messages => '[{"type": "u"}]')
    SELECT inbox_type('twin'@, 'u'@), inbox_type('typed'@, 'u'@), inbox_type('typed'@, 'U'@)
    SELECT inbox_note_offsets('p'@, E'{t-0\x409,T-0\x408}'@_list), inbox_note_offsets('P'@, E'{t-0\x407}'@_list)
    WITH aged AS (UPDATE inbox_offset_note SET is_expired = true RETURNING 1) SELECT count(*) FROM aged
    SELECT s.starts, s.check_below FROM unnest('{r,R}'::text[]) AS r, inbox_start_reading('p'@, 'g'@, r@, E'{t-0\x401,T-0\x401}'@_list, '{1,1}') AS s
    SELECT inbox_check_replay('p'@, E'{t-0\x401,T-0\x402}'@_list, '{1,1}', '{m,none}'@_list, '{NULL,c}'@_list, '{t,T}'@_list)
    SELECT inbox_allow_replay('p'@, 't'@)
    SELECT inbox_grant('pg_monitor', 'MONITOR'@)
    SELECT inbox_grant('pg_monitor', 'monitor'@)
    SELECT name, type, idempotence_id, context_id, status, attempts, last_error FROM inbox_messages ORDER BY id
    SELECT * FROM inbox_check()"#;

fn loose_collation(edition: Edition) -> &'static str {
    let icu = "SELECT collname FROM pg_collation WHERE collname = 'und-x-icu'";
    if !edition.session(&[]).rows(icu).is_empty() {
        return LOOSE;
    }
    // The test harness would hide the output of `eprintln!`.
    let note = "\nnot tested: nondeterministic collations, because this PostgreSQL has no ICU\n";
    stderr().write_all(note.as_bytes()).unwrap();
    LOOSE_WITHOUT_ICU
}

/// Returns the result of each call. Its arguments have these domains in turn.
fn results(edition: Edition, loose: &str, domains: &[&str]) -> Vec<String> {
    let mut session = edition.session(&[loose, DOMAINS]);
    let run = |call: &str| {
        let casts = domains.iter().cycle();
        let cast = |(part, domain): (&str, &&str)| part.replace('@', &format!("::{domain}"));
        let sql: String = call.split_inclusive('@').zip(casts).map(cast).collect();
        match session.try_rows(&sql) {
            Ok(rows) => format!("{call}: {rows:?}"),
            Err(error) => format!("{call}: ERROR {}", error.as_db_error().unwrap().message()),
        }
    };
    CALLS.trim().lines().map(run).collect()
}

#[test]
fn the_collation_of_an_argument_changes_no_result() {
    in_both_editions(|edition| {
        let loose = loose_collation(edition);
        let expected = results(edition, loose, &["usual"]);
        let errors: Vec<_> = expected.iter().filter(|it| it.contains("ERROR")).collect();
        assert_eq!(
            errors.len(),
            3,
            "ARRIVAL, a second type, MONITOR: {errors:#?}"
        );
        for domains in [&["posix"][..], &["loose"], &["posix", "loose"]] {
            let mut found = results(edition, loose, domains);
            found.retain(|result| !expected.contains(result));
            assert!(found.is_empty(), "{domains:?}: {found:#?}");
        }
    });
}

#[test]
fn the_calls_have_each_function_with_a_text_argument() {
    in_both_editions(|edition| {
        let mut names = edition.session(&[]).rows(
            "SELECT DISTINCT proname FROM pg_proc
             WHERE proname ^@ 'inbox_' AND proargtypes::regtype[] && '{text,text[]}'",
        );
        assert!(names.len() > 20);
        names.retain(|name| !CALLS.contains(&format!("{name}(")));
        assert!(names.is_empty(), "{names:?}");
    });
}
