import com.google.protobuf.Any;
import com.google.protobuf.Message;
import com.google.rpc.BadRequest;
import com.google.rpc.ResourceInfo;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.sql.SQLException;

/** Builds the service's errors, with the details of https://google.aip.dev/193. */
final class Errors {
  // https://www.postgresql.org/docs/current/errcodes-appendix.html
  private static final String UNIQUE_VIOLATION = "23505";
  private static final String ROLLBACK_CLASS = "40";

  private Errors() {}

  static StatusRuntimeException invalid(String field, String rule) {
    var violation = BadRequest.FieldViolation.newBuilder().setField(field).setDescription(rule);
    var detail = BadRequest.newBuilder().addFieldViolations(violation).build();
    return withDetail(Status.INVALID_ARGUMENT, field + " " + rule, detail);
  }

  static StatusRuntimeException about(String name, Status status) {
    var detail = ResourceInfo.newBuilder().setResourceName(name).build();
    return withDetail(status, name + ": " + status.getCode(), detail);
  }

  static StatusRuntimeException fromSql(SQLException error) {
    String state = String.valueOf(error.getSQLState());
    Status status = Status.INTERNAL;
    if (state.equals(UNIQUE_VIOLATION)) {
      status = Status.ALREADY_EXISTS;
    } else if (state.startsWith(ROLLBACK_CLASS)) {
      status = Status.ABORTED;
    }
    return status.withDescription("database error " + state).asRuntimeException();
  }

  private static StatusRuntimeException withDetail(Status status, String text, Message detail) {
    return StatusProto.toStatusRuntimeException(
        com.google.rpc.Status.newBuilder()
            .setCode(status.getCode().value())
            .setMessage(text)
            .addDetails(Any.pack(detail))
            .build());
  }
}
