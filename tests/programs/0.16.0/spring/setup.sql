CREATE TABLE checked (id text);
