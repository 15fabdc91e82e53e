CREATE TABLE audit (entry text NOT NULL);
