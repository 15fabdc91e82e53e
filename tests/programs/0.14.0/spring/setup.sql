CREATE TABLE archive (entry text);
