-- The night after an outage of the bank: 5,000 dead letters, one poison message, one gap and 200 bounced mails.

SELECT inbox_declare_sequence('payments', ordering => 'arrival'), inbox_declare_sequence('ledger', ordering => 'position');

-- No worker comes back with this message.
SELECT inbox_put('payments', 'charge-0', 'customer-0', payload_text => '{"amount": 1e999999}');
CALL pg_temp.crash('payments');

SELECT inbox_record_failure('payments', 'charge-' || n, 'customer-' || n, payload_text => '{}', max_attempts => 1,
    error => format('POST /charges/%s failed with status code 503', n))
FROM generate_series(1, 5000) AS n;
SELECT inbox_put_batch('payments', array_agg('refund-' || n), array_agg('customer-' || n % 400), payload_texts => array_agg('{}'::text))
FROM generate_series(1, 1199) AS n;

SELECT inbox_take('ledger', 'entry-1', 'account-7', "position" => 1, payload_text => '{}'), inbox_done();
SELECT inbox_put('ledger', 'entry-' || n, 'account-7', "position" => n, payload_text => '{}') FROM generate_series(3, 6) AS n;

SELECT inbox_take('mail', 'welcome-1', payload_text => '{}'), inbox_done();
SELECT inbox_record_failure('mail', 'receipt-' || n, payload_text => '{}', max_attempts => 1,
    error => format('no mailbox for %s@example.com', translate(n::text, '0123456789', 'aeioulmnrs')))
FROM generate_series(1, 200) AS n;

-- The failures are spread over the last 100 minutes.
UPDATE sequenced_message SET state_changed_at = now() - CASE message_type
    WHEN 'ledger' THEN interval '95 minutes' WHEN 'mail' THEN interval '12 minutes' + id % 200 * interval '5 seconds'
    ELSE interval '100 minutes' - id * interval '0.5 seconds' END;
UPDATE sequenced_message SET created_at = state_changed_at, errors = jsonb_set(errors, '{0,at}', to_jsonb(state_changed_at));
ANALYZE;
