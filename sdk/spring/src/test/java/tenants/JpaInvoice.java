package tenants;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import org.hibernate.annotations.TenantId;

/** In the package app, every test with JPA would find it, and would need a tenant. */
@Entity(name = "Invoice")
public class JpaInvoice {
    @Id int number;
    @TenantId String tenant;
}
