SELECT inbox.inbox_declare_sequence('accounts', ordering => 'position');

CREATE TABLE ledger (entry serial, id text);
