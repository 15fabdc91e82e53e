CREATE TABLE note (id text);
