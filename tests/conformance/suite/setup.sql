-- A consumer for each ordering mode.

SELECT inbox.inbox_declare_sequence('arrival', ordering => 'arrival');
SELECT inbox.inbox_declare_sequence('position', ordering => 'position');
SELECT inbox.inbox_declare_sequence('conditions', '30 days', '[
    {"type": "step.1"},
    {"type": "step.2", "releaseCondition": {"predecessor": "step.1"}},
    {"type": "step.3", "releaseCondition": {"predecessor": "step.2"}}]');
SELECT inbox.inbox_declare_sequence('other.arrival', ordering => 'arrival');
SELECT inbox.inbox_grant('service', 'consumer');
GRANT INSERT ON ledger TO service;
