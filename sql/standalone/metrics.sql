-- Without the library there are no counters. The version keeps its label, so that one dashboard serves both editions.
-- Access: monitor.

CREATE OR REPLACE FUNCTION @extschema@._inbox_library_samples()
RETURNS TABLE (metric text, labels jsonb, value double precision)
LANGUAGE plpgsql STABLE ROWS 10 SET search_path FROM CURRENT AS $$
BEGIN
    RETURN QUERY SELECT 'sequential_inbox_info', jsonb_build_object('extension', '@CARGO_VERSION@'),
        1::double precision;
END $$;
